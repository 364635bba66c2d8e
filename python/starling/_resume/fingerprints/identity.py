"""Leads from the hash of a task to its entry in the journal. Futures and graphs share these steps."""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._core.session import Session
from starling._dask_compat.function_names import name_of
from starling._resume.fingerprints import rules
from starling._resume.fingerprints.hashing import HashedFacts, Hasher, looks_like_path
from starling._resume.fingerprints.rules import BoundCall, FileAccess, NotResumableError
from starling._resume.journal import save_requests
from starling._resume.journal.executions import Execution
from starling._resume.journal.records import RECEIPT, RecordKind, digest, in_epoch
from starling._resume.journal.save_requests import KnownFiles, Outputs

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

OPTED_OUT: Final = "a task is annotated with resume=False"
ALWAYS_RUNS: Final = b" always runs"
"""Hashed into the key of a task that is never skipped. A later run uses that key only to find the task's effects."""


@dataclasses.dataclass(slots=True, eq=False)
class Traits(HashedFacts):
    """What sets a task apart from a pure function of its arguments."""

    is_impure: bool = False
    input_stamps: bytes = b""
    """The encoded stamps of the files that known readers in the task will read."""
    input_name: str = ""
    """The file that the summary names if these stamps have changed."""
    outputs: Sequence[Outputs] = ()
    """What known writers in the task will write."""

    def __bool__(self) -> bool:
        return bool(self.paths or self.obstacle or self.is_impure or self.input_stamps or self.outputs)

    def merge(self, other: Traits) -> Traits:
        """Adds the traits of another step of the same task, and returns `self`."""
        self.update(other)
        self.is_impure |= other.is_impure
        self.input_name = self.input_name or other.input_name
        if other.input_stamps:
            self.input_stamps = digest(self.input_stamps + other.input_stamps)
        if other.outputs:
            self.outputs = [*self.outputs, *other.outputs]
        return self


NO_TRAITS: Final = Traits()
"""Shared by all tasks without traits, so it must not be changed."""


def has_rule(function: Any) -> bool:
    """True for a known reader or writer, also inside a `functools.partial`."""
    while type(function) is functools.partial:
        function = function.func
    return name_of(function) in rules.CALL_RULES


def apply_rule(job: JournalRun, hasher: Hasher, call: BoundCall, traits: Traits) -> bytes | None:
    """Applies the rule of the call's function, and adds the call's stamps, outputs or obstacle to `traits`.

    Returns the encoded identity of the call, or `None` if the rule declines.
    """
    call = _unwrap_partials(call)
    name = name_of(call.function)
    try:
        access: FileAccess | None = rules.CALL_RULES[name](job, call)
    except NotResumableError as error:
        traits.obstacle = str(error)
        return b""
    except Exception as error:
        # The task can still run. It is never skipped, and the summary gives this reason.
        traits.obstacle = f"the files of {name} cannot be examined ({error!r})"
        return b""
    if access is None:
        return None
    # The paths that hashing finds are discarded, since the rule knows exactly which files the call uses.
    facts = HashedFacts()
    identity = hasher.encode((name, access.identity), facts)
    if access.stamps is not None:
        traits.input_stamps += hasher.encode([access.stamps], facts)
        traits.input_name = job.files.last_input
    if access.outputs is not None:
        traits.outputs = [*traits.outputs, access.outputs]
    traits.obstacle = traits.obstacle or facts.obstacle
    return identity


def _unwrap_partials(call: BoundCall) -> BoundCall:
    while type(call.function) is functools.partial:
        partial = call.function
        args = (*partial.args, *call.args)
        kwargs = {**partial.keywords, **call.kwargs}
        call = BoundCall(partial.func, args, kwargs)
    return call


class JournalEntry(NamedTuple):
    """The keys under which a task's records are stored in this run."""

    key: bytes
    """The key of the task's history, which says what it has touched."""
    epoch: int
    effects: Execution | None = None
    """The earlier execution whose effects the task claims if it is skipped."""

    @property
    def value_key(self) -> bytes:
        """The key of the task's saved result."""
        return in_epoch(self.key, self.epoch)

    @property
    def receipt(self) -> bytes:
        return RECEIPT.pack(self.key, self.epoch)


def add_input_stamps(job: JournalRun, fingerprint: bytes, traits: Traits) -> bytes:
    """Mixes the stamps of a known reader's files into a fingerprint.

    A note keeps the stamps, so that a later run can name the changed input in its summary.
    """
    if not traits.input_stamps:
        return fingerprint
    stamps = digest(traits.input_stamps)
    previous_stamps = job.contents.notes.get(fingerprint)
    if previous_stamps != stamps:
        job.append(RecordKind.NOTE, fingerprint, stamps)
        if previous_stamps is not None:
            job.summary.changed_inputs.add(traits.input_name)
    return digest(fingerprint + stamps)


def locate(job: JournalRun, session: Session, fingerprint: bytes, traits: Traits) -> JournalEntry:
    """Returns a task's entry, which depends on its fingerprint and on the state of what it has touched."""
    key = add_input_stamps(job, fingerprint, traits)
    if not job.is_resuming:
        return JournalEntry(key, 1)
    names_files = any(map(looks_like_path, traits.paths))
    return job.hits.judge(session, key, traits.outputs, names_files)


def encode_save_request(
    job: JournalRun, receipts: bytes, priority: int, files: KnownFiles, is_known_writer: bool
) -> bytes | None:
    """Returns the save request of a task, or `None` if it needs none because the run has stopped saving."""
    flags = 0
    if job.may_keep_state:
        flags |= save_requests.MAY_KEEP_STATE
    if is_known_writer:
        flags |= save_requests.IS_KNOWN_WRITER
    if job.is_resuming and (guards := job.policy.other_tasks.guards()):
        files = files._replace(guards=guards)
    if job.is_saving:
        return save_requests.encode(receipts, priority, flags, job.destination, files)
    if is_known_writer:
        # The worker still records which files are the job's.
        return save_requests.encode(b"", save_requests.Priority.NEVER, flags, job.destination, files)
    return None


def current_annotation() -> Any:
    """Returns the value of `resume` in the enclosing `dask.annotate`, or `None`."""
    # A program that has not imported Dask has no annotations, and should not pay for the import.
    get_annotations = getattr(sys.modules.get("dask.base"), "get_annotations", None)
    if get_annotations is None:
        return None
    return get_annotations().get("resume")
