"""The recent stacks of this process's tasks, for `Client.profile`, and the present ones, for `Client.call_stack`.

A thread samples the stacks while there are tasks, and ends when there are none. It starts with a sample every 10 ms,
and slows down to one every 100 ms, which then counts ten times. So short jobs have a profile, and long ones pay
nearly nothing. `sample_clock.py` explains how calls that hold the GIL are counted.

The samples also tell how long a task imports. `crates/pyhost/src/start_up.rs` takes that out of its function's time.
"""

from __future__ import annotations

import contextlib
import contextvars
import linecache
import os
import re
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from starling._core.task_context import functions_by_thread
from starling._core.thread_frames import HOLDS_GIL
from starling._protocol import call_format, task_keys
from starling._settings.config import setting_without_import
from starling._worker.sample_clock import TICK_SECONDS, Period, SampleClock
from starling._worker.task_stacks import Stack, StackFrame, has_held_gil, stack_of

_TICKS_MAX: Final = 10
_SAMPLES_PER_SLOWDOWN: Final = 10
_TICKS_AFTER_LONG_CALL: Final = 3
"""The code between two calls that hold the GIL is often brief, so that slow sampling would misjudge its share."""
_IDLE_SECONDS: Final = 1.0
_SAMPLES_MAX: Final = 20_000
"""The length of the history: 10 to 30 minutes of one busy thread. Older samples are dropped."""
_FRAMES_MAX: Final = 100
"""The maximum stack depth. Deeper stacks keep their outermost frames in a profile."""
_IMPORT_SYSTEM: Final = "<frozen importlib._bootstrap>"
_TOKEN: Final = re.compile("-[0-9a-f]{32}$")
_GIL_FRAME: Final = StackFrame(HOLDS_GIL, "", "", 0, 0)


class Sample(NamedTuple):
    """Where a task has spent some time."""

    time: float
    """The Unix time at which it was taken."""
    late_seconds: float
    """The task has had this stack for so long before."""
    thread: int
    name: str
    """The task's key, without its hash."""
    function: str
    stack: Stack
    ticks: int
    holds_gil: bool

    def ticks_within(self, start: float, stop: float) -> int:
        """The part of its weight that falls between two Unix times."""
        overlap = min(stop, self.time) - max(start, self.time - self.late_seconds)
        if overlap < 0:
            return 0
        return round(self.ticks * overlap / self.late_seconds) if self.late_seconds > TICK_SECONDS else self.ticks


_history: Final[deque[Sample]] = deque(maxlen=_SAMPLES_MAX)
_stacks: Final[dict[Stack, Stack]] = {}
"""Lets equal samples share their stack."""

sampling_lock: Final = threading.Lock()
"""Dask's `profile.lock`. While a program holds it, the sampling thread refers to no frame."""

import_seconds: Final[dict[int, float]] = {}
"""By the thread of each running task that was seen to import. The slot removes its entry."""

is_sampling = False
"""While this is false, a slot calls :func:`start` before each task."""


def _release_in_child() -> None:
    with contextlib.suppress(RuntimeError):
        sampling_lock.release()


os.register_at_fork(after_in_child=_release_in_child)


def start() -> None:
    """Starts the sampling thread."""
    global is_sampling
    is_sampling = True
    # The clock starts on this thread, since the task may take the GIL before the other one runs.
    sampler = _Sampler()
    thread = threading.Thread(target=sampler.run_until_idle, name="starling-stacks", daemon=True)
    try:
        # With `processes=False`, a thread that starts in a task's context would keep that task's cluster alive.
        contextvars.Context().run(thread.start)
    except RuntimeError:
        # Without a thread there is no profile, but the tasks run.
        sampler.clock.close()


class _Sampler:
    def __init__(self) -> None:
        self._sample_count = 0
        self._busy_at = time.monotonic()
        # The time of the last sample, for each thread that was importing then.
        self._importing: dict[int, float] = {}
        self.clock = SampleClock(self._sample)

    def run_until_idle(self) -> None:
        global is_sampling
        try:
            while functions_by_thread or time.monotonic() - self._busy_at < _IDLE_SECONDS:
                self.clock.wait()
        finally:
            is_sampling = False
            self.clock.close()

    def _sample(self, period: Period) -> None:
        self._adapt_interval(period)
        was_importing, self._importing = self._importing, {}
        if not functions_by_thread:
            return
        self._busy_at = period.now
        is_enabled = setting_without_import("distributed.worker.profile.enabled") is not False
        # A wait for the lock would look like a long call of the task.
        if not is_enabled or not sampling_lock.acquire(blocking=False):
            return
        try:
            for task in _running_tasks(period):
                _record(task, period.of_task(task.thread))
                if _is_importing(task.stack):
                    self._time_import(task.thread, period, was_importing.get(task.thread))
        finally:
            sampling_lock.release()

    def _adapt_interval(self, period: Period) -> None:
        self._sample_count += 1
        if period.has_waited_for_gil:
            self._sample_count = min(self._sample_count, (_TICKS_AFTER_LONG_CALL - 1) * _SAMPLES_PER_SLOWDOWN)
        self.clock.interval_ticks = min(1 + self._sample_count // _SAMPLES_PER_SLOWDOWN, _TICKS_MAX)

    def _time_import(self, thread: int, period: Period, last_seen: float | None) -> None:
        # A late sample counts in full only within an import. The task may have held the GIL before that.
        seconds = period.interval_ticks * TICK_SECONDS if last_seen is None else period.now - last_seen
        import_seconds[thread] = import_seconds.get(thread, 0.0) + seconds
        self._importing[thread] = period.now


def _is_importing(stack: Stack) -> bool:
    return any(frame.file == _IMPORT_SYSTEM and frame.name == "_find_and_load" for frame in stack)


class _RunningTask(NamedTuple):
    thread: int
    function: str
    key: Any
    step: Any
    """The key of its current step."""
    stack: Stack

    @property
    def is_listed(self) -> bool:
        """False for Starling's own tasks, and for the calls of `Client.run`."""
        return self.key is not None and self.key != task_keys.HIDDEN


def _running_tasks(period: Period | None = None) -> Iterator[_RunningTask]:
    for thread, function in list(functions_by_thread.items()):
        stack = stack_of(thread, period)
        key, step = task_keys.running_keys(thread)
        # The task may have ended meanwhile.
        if functions_by_thread.get(thread) is function:
            yield _RunningTask(thread, call_format.name_of(function), key, step, stack)


def _record(task: _RunningTask, period: Period) -> None:
    if not task.is_listed:
        return
    if len(_stacks) >= _SAMPLES_MAX:
        _stacks.clear()
    stack = task.stack[:_FRAMES_MAX]
    name = _TOKEN.sub("", str(task.key[0] if type(task.key) is tuple and task.key else task.key))
    sample = Sample(
        time=time.time(),
        late_seconds=period.seconds,
        thread=task.thread,
        name=sys.intern(name),
        function=sys.intern(task.function),
        stack=_stacks.setdefault(stack, stack),
        ticks=period.ticks,
        holds_gil=has_held_gil(period),
    )
    _history.append(sample)


def samples_since(start: float, only: int | None) -> list[Sample]:
    """The samples that were taken since a Unix time, of all threads or `only` one."""
    return [sample for sample in _history.copy() if start <= sample.time and only in (None, sample.thread)]


def answer(query: dict[str, Any], only: int | None, since: float) -> list[Any]:
    """The rows for a query of `_diagnostics/profiles.py`, about all threads or `only` one, as of `since`."""
    if query["subject"] == "call_stack":
        tasks = (task for task in _running_tasks() if task.is_listed and only in (None, task.thread))
        return [[repr(task.key), repr(task.step), _with_source(_or_function(task))] for task in tasks]
    start = max(since, query["start"] or 0)
    stop = float("inf") if query["stop"] is None else query["stop"]
    counts: Counter[tuple[str, Stack]] = Counter()
    for sample in samples_since(start, only):
        if ticks := sample.ticks_within(start, stop):
            stack = _or_function(sample)
            counts[sample.name, (*stack, _GIL_FRAME) if sample.holds_gil else stack] += ticks
    return [[name, count, _with_source(stack)] for (name, stack), count in counts.most_common(query["rows_max"])]


def _or_function(task: _RunningTask | Sample) -> Stack:
    """The task's stack, or a frame that stands for its function, if that is written in C."""
    return task.stack or (StackFrame(task.function, task.function, "<built-in>", 0, 0),)


def _with_source(stack: Stack) -> list[Any]:
    rows = []
    for frame in stack:
        source = linecache.getline(frame.file, frame.line).lstrip()[:200]
        rows.append([frame.name, frame.file, frame.first_line, frame.line, source])
    return rows
