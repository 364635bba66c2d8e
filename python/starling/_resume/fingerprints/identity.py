"""From the hash of a task to its entry in the journal. Futures and graphs share these steps."""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._core.session import Session
from starling._dask_compat.function_names import name_of
from starling._resume.fingerprints import rules
from starling._resume.fingerprints.hashing import Facts, Hasher, looks_like_path
from starling._resume.fingerprints.rules import BoundCall, FileAccess, NotResumableError
from starling._resume.journal import save_requests
from starling._resume.journal.executions import Execution
from starling._resume.journal.records import RECEIPT, Kind, digest, in_epoch
from starling._resume.journal.save_requests import KnownFiles, Outputs

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

OPTED_OUT: Final = "a task is annotated with resume=False"
ALWAYS_RUNS: Final = b" always runs"
"""A part of the key of a task that is never skipped. That key only finds its effects."""


@dataclasses.dataclass(slots=True, eq=False)
class Traits(Facts):
    """What sets a task apart from a pure function of its arguments."""

    is_impure: bool = False
    input_stamps: bytes = b""
    input_name: str = ""
    outputs: Sequence[Outputs] = ()

    def __bool__(self) -> bool:
        return bool(self.paths or self.obstacle or self.is_impure or self.input_stamps or self.outputs)

    def merge(self, other: Traits) -> Traits:
        """Adds the traits of another step of the same task, and returns `self`."""
        self.update(other)
        self.is_impure |= other.is_impure
        self.input_name = self.input_name or other.input_name
        self.input_stamps = digest(self.input_stamps + other.input_stamps) if other.input_stamps else self.input_stamps
        self.outputs = [*self.outputs, *other.outputs] if other.outputs else self.outputs
        return self


NO_TRAITS: Final = Traits()


def has_rule(function: Any) -> bool:
    while type(function) is functools.partial:
        function = function.func
    return name_of(function) in rules.CALL_RULES


def apply_rule(job: JournalRun, hasher: Hasher, call: BoundCall, traits: Traits) -> bytes | None:
    """For a function that has a rule: the encoded identity of a call, or `None` if the rule declines."""
    while type(call.function) is functools.partial:
        function, args, kwargs = call
        call = BoundCall(function.func, (*function.args, *args), {**function.keywords, **kwargs})
    name = name_of(call.function)
    try:
        access: FileAccess | None = rules.CALL_RULES[name](job, call)
    except Exception as error:
        is_expected = isinstance(error, NotResumableError)
        traits.obstacle = str(error) if is_expected else f"the files of {name} cannot be examined ({error!r})"
        return b""
    if access is None:
        return None
    # The rule knows the files better than their names would tell.
    facts = Facts()
    identity = hasher.encode((name, access.identity), facts)
    if access.stamps is not None:
        traits.input_stamps += hasher.encode([access.stamps], facts)
        traits.input_name = job.files.last_input
    if access.outputs is not None:
        traits.outputs = [*traits.outputs, access.outputs]
    traits.obstacle = traits.obstacle or facts.obstacle
    return identity


class JournalEntry(NamedTuple):
    """Where the records of a task are."""

    key: bytes
    """The key of what the task has touched."""
    epoch: int
    effects: Execution | None = None
    """What the task claims if it is skipped."""

    @property
    def value_key(self) -> bytes:
        return in_epoch(self.key, self.epoch)

    @property
    def receipt(self) -> bytes:
        return RECEIPT.pack(self.key, self.epoch)


def add_input_stamps(job: JournalRun, fingerprint: bytes, traits: Traits) -> bytes:
    """For the files of known readers."""
    if not traits.input_stamps:
        return fingerprint
    stamps = digest(traits.input_stamps)
    if (before := job.contents.notes.get(fingerprint)) != stamps:
        job.append(Kind.NOTE, fingerprint, stamps)
        if before is not None:
            job.summary.changed_inputs.add(traits.input_name)
    return digest(fingerprint + stamps)


def locate(job: JournalRun, session: Session, fingerprint: bytes, traits: Traits) -> JournalEntry:
    """Combines a fingerprint with the state of what the task has touched."""
    key = add_input_stamps(job, fingerprint, traits)
    if not job.is_resuming:
        return JournalEntry(key, 1)
    return job.hits.judge(session, key, traits.outputs, any(map(looks_like_path, traits.paths)))


def encode_save_request(
    job: JournalRun, receipts: bytes, priority: int, files: KnownFiles, is_known_writer: bool
) -> bytes | None:
    flags = save_requests.MAY_KEEP_STATE * job.may_keep_state | save_requests.IS_KNOWN_WRITER * is_known_writer
    if guards := job.is_resuming and job.policy.other_tasks.guards():
        files = files._replace(guards=guards)
    if job.is_saving:
        return save_requests.encode(receipts, priority, flags, job.destination, files)
    if is_known_writer:
        # The worker still records which files are the job's.
        return save_requests.encode(b"", save_requests.Priority.NEVER, flags, job.destination, files)
    return None


def current_annotation() -> Any:
    """The value of `resume` in the enclosing `dask.annotate`, or `None`."""
    get_annotations = getattr(sys.modules.get("dask.base"), "get_annotations", None)
    return None if get_annotations is None else get_annotations().get("resume")
