"""Decides when the profilers of this process take a sample, and how much time each sample stands for.

A sample needs the GIL, so a call that holds the GIL delays it. Python hands the GIL over as soon as that call returns,
while the caller is still on the stack. So a late sample counts for all the samples that were missed.

That is right only for the first thread that gets the GIL: the task may go on before the second one does. So each thread
that wakes takes the samples of all clocks. A thread of the user may still come first, and then the sample can be wrong.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from starling._worker.task_stacks import Stack

TICK_SECONDS: Final = 0.01
"""The time that one count of a profile stands for."""
_SWITCH_SECONDS: Final = 0.005
"""Python's default switch interval, by which any running task delays a sample."""
_LONG_CALL_SECONDS: Final = 0.05
"""A sample that is so late, while the process has used as much CPU time, has waited for the GIL."""

task_starts: Final[dict[int, float]] = {}
"""The monotonic time at which each running task began, by thread id. The slot keeps it up to date."""


class Period(NamedTuple):
    """The time from when a sample was due until it was taken, on the monotonic clock."""

    due: float
    now: float
    interval_ticks: int
    has_waited_for_gil: bool
    """False also if the sample is late because the process was paused, or got no core."""
    stacks: dict[int, Stack]
    """The stacks that have been read, by thread id. The clocks share them, since the tasks may go on at any moment."""

    @property
    def seconds(self) -> float:
        return self.now - self.due

    @property
    def ticks(self) -> int:
        """The weight of the sample: one interval, and another for each sample that was missed."""
        missed = int(max(0.0, self.seconds - _SWITCH_SECONDS) / (self.interval_ticks * TICK_SECONDS))
        return (1 + missed) * self.interval_ticks

    def of_task(self, thread: int) -> Period:
        """The part of this period in which the thread has run its present task."""
        return self._replace(due=min(max(self.due, task_starts.get(thread, self.due)), self.now))


class SampleClock:
    """Calls `take_sample` at fixed times until it is closed.

    A late sample does not shift the later ones. Otherwise they would keep step with a loop of long calls, and always
    miss the code that follows each call.
    """

    def __init__(self, take_sample: Callable[[Period], None]) -> None:
        self.interval_ticks = 1
        self._take_sample = take_sample
        self._due = time.monotonic() + TICK_SECONDS
        self._cpu_seconds = time.process_time()
        _clocks.add(self)

    def wait(self) -> None:
        """Returns once the next sample is taken, possibly by another thread."""
        time.sleep(max(0.0, self._due - time.monotonic()))
        take_due_samples()

    def close(self) -> None:
        """No sample is taken after this has returned."""
        with _lock:
            _clocks.discard(self)

    def _sample_if_due(self, now: float, cpu_seconds: float, stacks: dict[int, Stack]) -> None:
        if now < self._due:
            return
        cpu_seconds_while_due = cpu_seconds - self._cpu_seconds - self.interval_ticks * TICK_SECONDS
        has_waited_for_gil = min(now - self._due, cpu_seconds_while_due) >= _LONG_CALL_SECONDS
        period = Period(self._due, now, self.interval_ticks, has_waited_for_gil, stacks)
        self._due += period.ticks * TICK_SECONDS
        self._cpu_seconds = cpu_seconds
        self._take_sample(period)


_clocks: Final[set[SampleClock]] = set()
_lock = threading.Lock()


def take_due_samples() -> None:
    """Takes the samples that are due. A profiling thread calls this first whenever it wakes."""
    with _lock:
        now, cpu_seconds = time.monotonic(), time.process_time()
        stacks: dict[int, Stack] = {}
        for clock in list(_clocks):
            clock._sample_if_due(now, cpu_seconds, stacks)


def _reset_in_child() -> None:
    global _lock
    _lock = threading.Lock()
    _clocks.clear()


os.register_at_fork(after_in_child=_reset_in_child)
