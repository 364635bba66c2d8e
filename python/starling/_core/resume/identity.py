"""From the hash of a task to its place in the journal. Futures and graphs share these steps."""

from __future__ import annotations

import functools
import sys
from collections.abc import Sequence
from typing import Any, Final

from starling._core.resume import rules
from starling._core.resume.hashing import Facts, Hasher
from starling._core.resume.hits import in_epoch
from starling._core.resume.job import Job
from starling._core.resume.rules import Call, Effect, NotResumableError
from starling._protocol.journal.records import Kind, digest
from starling._protocol.journal.tickets import FileCheck, Outputs

OPTED_OUT: Final = "a task is annotated with resume=False"


class Traits(Facts):
    """What sets a task apart from a pure function of its arguments."""

    __slots__ = ("input_stamps", "is_impure", "outputs")

    def __init__(self) -> None:
        super().__init__()
        self.is_impure = False
        self.input_stamps = b""
        self.outputs: Sequence[Outputs] = ()

    def __bool__(self) -> bool:
        return bool(self.paths or self.obstacle or self.is_impure or self.input_stamps or self.outputs)

    def merge(self, other: Traits) -> Traits:
        """Adds the traits of another step of the same task, and returns `self`."""
        self.update(other)
        self.is_impure |= other.is_impure
        self.input_stamps = digest(self.input_stamps + other.input_stamps) if other.input_stamps else self.input_stamps
        self.outputs = [*self.outputs, *other.outputs] if other.outputs else self.outputs
        return self


def has_rule(function: Any) -> bool:
    while type(function) is functools.partial:
        function = function.func
    return bool(rules.CALL_RULES) and rules.name_of(function) in rules.CALL_RULES


def apply_rule(job: Job, hasher: Hasher, call: Call, traits: Traits) -> bytes | None:
    """For a function that has a rule: the encoded identity of a call, or `None` if the rule declines."""
    while type(call.function) is functools.partial:
        function, args, kwargs = call
        call = Call(function.func, (*function.args, *args), {**function.keywords, **kwargs})
    name = rules.name_of(call.function)
    try:
        effect: Effect | None = rules.CALL_RULES[name](job, call)
    except Exception as error:
        is_expected = isinstance(error, NotResumableError)
        traits.obstacle = str(error) if is_expected else f"the files of {name} cannot be examined ({error!r})"
        return b""
    if effect is None:
        return None
    # The rule knows the files better than their names would tell.
    facts = Facts()
    identity = hasher.encode((name, effect.identity), facts)
    if effect.stamps is not None:
        traits.input_stamps += hasher.encode([effect.stamps], facts)
    if effect.outputs is not None:
        traits.outputs = [*traits.outputs, effect.outputs]
    traits.obstacle = traits.obstacle or facts.obstacle
    return identity


def locate(job: Job, fingerprint: bytes, traits: Traits) -> tuple[bytes, FileCheck | None, str | None]:
    """Combines a fingerprint with the state of the task's files. Returns the key of its result, what a worker must
    stamp, and the field of the summary that counts a change, if there was one."""
    change = None
    if traits.input_stamps:
        stamps = digest(traits.input_stamps)
        if (before := job.contents.notes.get(fingerprint)) != stamps:
            job.append(Kind.NOTE, fingerprint, stamps)
            change = before and "changed_inputs"
        fingerprint = digest(fingerprint + stamps)
    if not (traits.paths or traits.outputs or fingerprint in job.contents.stamps):
        return fingerprint, None, change or None
    epoch, file_change = job.hits.find_epoch(fingerprint, traits.paths, traits.outputs)
    check = FileCheck(fingerprint, epoch, traits.paths, traits.outputs)
    return in_epoch(fingerprint, epoch), check, change or file_change


def current_annotation() -> Any:
    """The value of `resume` in the enclosing `dask.annotate`, or `None`."""
    get_annotations = getattr(sys.modules.get("dask.base"), "get_annotations", None)
    return None if get_annotations is None else get_annotations().get("resume")
