"""Decides how many tasks a process may have begun: enough to keep its core busy, and no more than fit its memory.

A task that has begun cannot move to another worker. So a process must not take many that then compute for long.
"""

from __future__ import annotations

import contextlib
import functools
import math
import mmap
import re
import statistics
from collections import deque
from typing import Final, NamedTuple

from starling import _os

DEPTH_MAX: Final = 32
_FIRST_DEPTH: Final = 2
"""For tasks of which none has ever finished."""
_GROWTH_PER_TASK: Final = 4
"""An earlier computation may have had other sizes under the same name, so each one starts slowly."""
_HEADROOM: Final = 2
"""Responses arrive in bursts, so the mean wait is not enough to cover."""
_WAIT_SECONDS_MIN: Final = 0.003
"""About the time that the node takes to send another task."""
_WAIT_SHARE_MIN: Final = 0.05
_SAMPLES_MAX: Final = 4

_BUDGET_BYTES: Final = 256 * 1024 * 1024
_BUDGET_BLOCKS_MIN: Final = 6
"""A large block takes long over one connection, so several must be on their way whatever their size."""
_BUDGET_SHARE_MAX: Final = 0.25
_USED_SHARE_MAX: Final = 0.5
_TOKEN: Final = re.compile(r"[-_]?[0-9a-f]{8}.*|\d+$")


class Cost(NamedTuple):
    """The cost of a task, from its first wait on."""

    wait_seconds: float
    compute_seconds: float
    block_bytes: int


class TaskHistory:
    """The last tasks of one name."""

    def __init__(self) -> None:
        self._costs: deque[Cost] = deque(maxlen=_SAMPLES_MAX)
        self._needed_depth = _FIRST_DEPTH
        self._finished = 0
        self._period = 0
        self.block_bytes = 0

    def enter_period(self, period: int) -> None:
        """A period lasts until the process has run out of tasks."""
        if period != self._period:
            self._period = period
            self._finished = 0

    def record(self, cost: Cost) -> None:
        self._costs.append(cost)
        self._finished += 1
        self.block_bytes = max(recent.block_bytes for recent in self._costs)
        wait_seconds = statistics.fmean(recent.wait_seconds for recent in self._costs)
        # The first tasks also import modules.
        compute_seconds = statistics.median_low(recent.compute_seconds for recent in self._costs)
        if wait_seconds < max(_WAIT_SECONDS_MIN, _WAIT_SHARE_MIN * compute_seconds):
            self._needed_depth = 1
        else:
            self._needed_depth = 1 + math.ceil(_HEADROOM * wait_seconds / max(compute_seconds, 1e-6))

    @property
    def depth(self) -> int:
        return min(self._needed_depth, _GROWTH_PER_TASK * (1 + self._finished), DEPTH_MAX)


def history_of(key: object) -> TaskHistory:
    name = key[0] if isinstance(key, tuple) and key else key
    return _history_by_name(_TOKEN.sub("", str(name)))


@functools.lru_cache(256)
def _history_by_name(name: str) -> TaskHistory:
    return TaskHistory()


def budget_bytes(block_bytes: int, memory_share: float) -> float:
    """The most that the waiting tasks of a process may hold, given its share of the worker's memory limit."""
    return min(max(_BUDGET_BYTES, _BUDGET_BLOCKS_MIN * block_bytes), _BUDGET_SHARE_MAX * memory_share)


def is_short_of_memory(memory_share: float) -> bool:
    """Notices what the budget does not count, such as the results of a task's earlier steps."""
    with contextlib.suppress(OSError):
        _, resident, shared, *_ = map(int, _os.read_kernel_file("/proc/self/statm").split())
        return (resident - shared) * mmap.PAGESIZE > _USED_SHARE_MAX * memory_share
    return False
