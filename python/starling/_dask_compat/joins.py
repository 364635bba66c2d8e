"""Decides whether steps may share a task. Every fuser asks `may_join`, and itself decides only what is worth joining.

A retry or a crash repeats all steps of a task. That must not give a future an outcome, or a store a sequence of writes,
that separate tasks could not have given it. `_graph/step_facts.py` and `_blocks/graph/task_facts.py` find the facts.
"""

from __future__ import annotations

import enum
from collections.abc import Hashable, Iterable
from typing import Final, NamedTuple

from starling._declines import note_decline


class Reads(enum.IntEnum):
    """What steps read from. Less is known of each than of the one before."""

    NOTHING = 0
    LOCAL = 1
    """An array in memory, or a known format on a disk."""
    REMOTE = 2
    """A known store, which is safe to read again, but may keep a read waiting."""
    ANY_SOURCE = 3
    """An object of the user, or a source that has not been examined."""


class Writes(enum.IntEnum):
    NOTHING = 0
    FILES = 1
    """The files of a DataFrame or a bag, which the same graph does not read."""
    IN_PLACE = 2
    """An array, which any function may read."""


class Facts(NamedTuple):
    """What one step, or any of several, may do besides computing."""

    reads: Reads = Reads.NOTHING
    writes: Writes = Writes.NOTHING
    is_unknown: bool = False
    """True if it calls a function without a record."""
    may_change_inputs: bool = False
    has_several_results: bool = False
    """True for a region whose results have different dependents."""

    @classmethod
    def of_all(cls, steps: Iterable[Facts]) -> Facts:
        """Takes at least one step. The larger value of each fact is the more careful one."""
        return cls._make(map(max, zip(*steps, strict=True)))


ONLY_COMPUTES: Final = Facts()
READS_ANY_SOURCE: Final = Facts(reads=Reads.ANY_SOURCE)
UNKNOWN_FUNCTION: Final = Facts(is_unknown=True, may_change_inputs=True)
UNEXAMINED: Final = Facts(
    Reads.ANY_SOURCE, Writes.IN_PLACE, is_unknown=True, may_change_inputs=True, has_several_results=True
)


class Join(enum.Enum):
    """How the earlier steps and the later one would share their task."""

    AS_DASK = enum.auto()
    """Dask's optimizer joins them on any scheduler."""
    CHAIN = enum.auto()
    """The steps belong to one block or partition, and each has inputs of its own."""
    BRANCHES = enum.auto()
    """The same, but the earlier steps belong to several blocks."""
    REGION = enum.auto()
    """The steps belong to any blocks, and share arrays."""
    BATCH = enum.auto()
    """The same, for steps that are so quick that running them in turn costs no time."""
    PICK = enum.auto()
    """The later step becomes a batch of its own, in order to pick its input from the results of another."""
    HOISTED = enum.auto()
    """The earlier steps run once for several tasks, which the same futures need."""
    HOISTED_FOR_FUTURES = enum.auto()
    """The same, for tasks that different futures need."""
    BEFORE_UNKNOWN = enum.auto()
    """The later step is the unknown function of a group."""
    AROUND_UNKNOWN = enum.auto()
    """The same, if a step after that function takes an earlier block too."""
    AFTER_UNKNOWN = enum.auto()
    """The earlier step is the unknown function of a group."""


_SPANS_BLOCKS: Final = (Join.BRANCHES, Join.REGION, Join.BATCH)
_BATCHES: Final = (Join.BATCH, Join.PICK)
_PRECEDES_UNKNOWN: Final = (Join.BEFORE_UNKNOWN, Join.AROUND_UNKNOWN)
_EARLIER_SHARES_ARRAYS: Final = (Join.REGION, Join.BATCH, Join.HOISTED, Join.HOISTED_FOR_FUTURES, *_PRECEDES_UNKNOWN)
_LATER_SHARES_ARRAYS: Final = (Join.REGION, Join.BATCH, Join.HOISTED, Join.HOISTED_FOR_FUTURES, Join.AFTER_UNKNOWN)
_MAY_END_IN_WRITE: Final = (Join.CHAIN, Join.BRANCHES)


class Verdict(NamedTuple):
    """The answer of `may_join`, which is true if the steps may be joined."""

    reason: str | None
    """Why they may not."""

    def __bool__(self) -> bool:
        return self.reason is None


_ALLOWED: Final = Verdict(None)


def may_join(earlier: Facts, later: Facts, join: Join, has_retries: bool, key: Hashable | None = None) -> Verdict:
    """Whether a step may run after the earlier ones in their task. A refusal appears with `key` in the log line of the
    running pass.

    In a region or a batch, any step may come before or after another. So a step that may follow itself may join all
    others that may.
    """
    if join is Join.AS_DASK:
        # No program can rely on these staying apart, and a journal has the fingerprints of the joined tasks.
        return _ALLOWED
    reason = _judge_any(earlier, later, join)
    if reason is None and earlier.is_unknown:
        reason = _judge_after_unknown(later, join, has_retries)
    if reason is None and earlier.reads:
        reason = _judge_after_read(earlier.reads, later, join, has_retries)
    if reason is None:
        return _ALLOWED
    note_decline(reason, key)
    return Verdict(reason)


def _judge_any(earlier: Facts, later: Facts, join: Join) -> str | None:
    if earlier.writes:
        return "a retry would repeat a finished write"
    if later.writes and join not in _MAY_END_IN_WRITE:
        return "a write may only end a chain"
    if earlier.may_change_inputs and join in _EARLIER_SHARES_ARRAYS:
        return "a function may change an array that other steps take"
    if later.may_change_inputs and join in _LATER_SHARES_ARRAYS:
        return "a function may change an array that other steps take"
    if join in _BATCHES and max(earlier.reads, later.reads) > Reads.LOCAL:
        # A worker overlaps the waits of separate tasks.
        return "a read may wait for its source"
    return None


def _judge_after_unknown(later: Facts, join: Join, has_retries: bool) -> str | None:
    """An unknown function may write, so only a failure in its own block may repeat it, as in a chain of Dask's."""
    if join in _SPANS_BLOCKS:
        return "the failure of another block would repeat an unknown function"
    # Without retries only a crash repeats a task, and known functions that only compute cause none.
    may_fail = has_retries or later.reads or later.writes or later.is_unknown
    if later.has_several_results and may_fail:
        return "the failure of one result would repeat an unknown function that another needs"
    # A task that writes may have an unknown function too.
    if has_retries and (later.is_unknown or later.writes):
        return "the retry of one unknown function would repeat another"
    if later.writes is Writes.IN_PLACE:
        return "an unknown function might read what a failed write has changed"
    return None


def _judge_after_read(reads: Reads, later: Facts, join: Join, has_retries: bool) -> str | None:
    if later.writes:
        return "a retry would read what a failed write has changed"
    # Neither its retry, nor after a crash a later step that takes the same block, must see such a change.
    if join is Join.AROUND_UNKNOWN or (join is Join.BEFORE_UNKNOWN and has_retries):
        return "an unknown function may change a source before it fails"
    if reads is not Reads.ANY_SOURCE:
        return None
    if has_retries and join in _SPANS_BLOCKS:
        return "the retry of another block would read an unknown source again"
    # If the read of a known source fails, the same read of each future could have failed. An object of the user may
    # fail only once.
    if join is Join.HOISTED_FOR_FUTURES:
        return "one failed read of an unknown source would fail several futures"
    return None
