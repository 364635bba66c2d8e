"""The recent stacks of this process's tasks, for `Client.profile`, and the present ones, for `Client.call_stack`.

A thread samples the stacks while there are tasks, and ends when there are none. It starts with a sample every 10 ms,
and slows down to one every 100 ms, which then counts ten times. So short jobs have a profile, and long ones pay
nearly nothing.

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
from types import FrameType
from typing import Any, Final, NamedTuple, TypeAlias

from starling._core.task_context import functions_by_thread
from starling._core.thread_frames import current_frames
from starling._protocol import call_format, main_thread, task_keys
from starling._settings.config import setting_without_import

_TICK_SECONDS: Final = 0.01
"""The time that one count stands for."""
_TICKS_MAX: Final = 10
_SAMPLES_PER_SLOWDOWN: Final = 10
_IDLE_SECONDS: Final = 1.0
_SAMPLES_MAX: Final = 20_000
"""The length of the history: about half an hour of one busy thread. Older samples are dropped."""
_FRAMES_MAX: Final = 100
"""The maximum stack depth. Deeper stacks keep their outermost frames in a profile."""
_TASK_RUNNER_MODULES: Final = ("starling._worker.slot", "starling._worker.store_waits.lending")
"""The module that calls the functions of tasks."""
_IMPORT_SYSTEM: Final = "<frozen importlib._bootstrap>"
_TOKEN: Final = re.compile("-[0-9a-f]{32}$")

_Stack: TypeAlias = tuple[tuple[str, str, int, int], ...]
"""For each frame, outermost first: the function, its file, its first line and the current line."""


class _Sample(NamedTuple):
    time: float
    thread: int
    name: str
    """The task's key, without its hash."""
    stack: _Stack
    ticks: int


_history: Final[deque[_Sample]] = deque(maxlen=_SAMPLES_MAX)
_stacks: Final[dict[_Stack, _Stack]] = {}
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
    # Without a thread there is no profile, but the tasks run.
    with contextlib.suppress(RuntimeError):
        # With `processes=False`, a thread that starts in a task's context would keep that task's cluster alive.
        thread = threading.Thread(target=_sample_until_idle, name="starling-stacks", daemon=True)
        contextvars.Context().run(thread.start)


def _sample_until_idle() -> None:
    global is_sampling
    samples, busy_at = 0, time.monotonic()
    importing: dict[int, float] = {}
    try:
        while functions_by_thread or time.monotonic() - busy_at < _IDLE_SECONDS:
            ticks = min(1 + samples // _SAMPLES_PER_SLOWDOWN, _TICKS_MAX)
            time.sleep(ticks * _TICK_SECONDS)
            samples += 1
            if functions_by_thread:
                busy_at = time.monotonic()
            if functions_by_thread and setting_without_import("distributed.worker.profile.enabled") is not False:
                with sampling_lock:
                    importing = _time_imports(importing, ticks)
                    _record(ticks)
            else:
                importing = {}
    finally:
        is_sampling = False


def _time_imports(importing: dict[int, float], ticks: int) -> dict[int, float]:
    """Takes and returns the time of the last sample, for each thread that was importing then."""
    now, found = time.monotonic(), {}
    for thread in list(functions_by_thread):
        # The frames of all threads include this one. In a variable, they would form a cycle that keeps tasks' data.
        if _is_importing(current_frames().get(main_thread.executing_thread(thread))):
            # A late sample counts in full only within an import. The task may have held the GIL before that.
            seconds = now - importing[thread] if thread in importing else ticks * _TICK_SECONDS
            import_seconds[thread] = import_seconds.get(thread, 0.0) + seconds
            found[thread] = now
    return found


def _is_importing(innermost: FrameType | None) -> bool:
    codes = (frame.f_code for frame in task_frames(innermost))
    return any(code.co_filename == _IMPORT_SYSTEM and code.co_name == "_find_and_load" for code in codes)


def _record(ticks: int) -> None:
    if len(_stacks) >= _SAMPLES_MAX:
        _stacks.clear()
    for thread, _, key, stack in _running_tasks():
        name = _TOKEN.sub("", str(key[0] if type(key) is tuple and key else key))
        stack = stack[:_FRAMES_MAX]
        _history.append(_Sample(time.time(), thread, sys.intern(name), _stacks.setdefault(stack, stack), ticks))


def _running_tasks() -> Iterator[tuple[int, Any, Any, _Stack]]:
    """The thread of each task, its key, the key of its current step, and its stack."""
    for thread, function in list(functions_by_thread.items()):
        key, step = task_keys.running_keys(thread)
        if key is not None and key != task_keys.HIDDEN:
            stack = _stack_of(current_frames().get(main_thread.executing_thread(thread)))
            # The task may have ended meanwhile. A function that is written in C has no frame.
            if functions_by_thread.get(thread) is function:
                yield thread, key, step, stack or ((call_format.name_of(function), "<built-in>", 0, 0),)


def _stack_of(frame: FrameType | None) -> _Stack:
    lines = [(it.f_code, it.f_lineno or it.f_code.co_firstlineno) for it in task_frames(frame)]
    return tuple((code.co_name, code.co_filename, code.co_firstlineno, line) for code, line in reversed(lines))


def task_frames(frame: FrameType | None) -> Iterator[FrameType]:
    """The frames of the task that is running this one, innermost first."""
    while frame is not None and frame.f_globals.get("__name__") not in _TASK_RUNNER_MODULES:
        yield frame
        frame = frame.f_back


def answer(query: dict[str, Any], only: int | None, since: float) -> list[Any]:
    """The rows for a query of `_diagnostics/profiles.py`, about all threads or `only` one, as of `since`."""
    if query["subject"] == "call_stack":
        tasks = (task for task in _running_tasks() if only in (None, task[0]))
        return [[repr(key), repr(step), _with_source(stack)] for _, key, step, stack in tasks]
    start, stop = max(since, query["start"] or 0), query["stop"]
    counts: Counter[tuple[str, _Stack]] = Counter()
    for sample in _history.copy():
        if only in (None, sample.thread) and start <= sample.time and (stop is None or sample.time <= stop):
            counts[sample.name, sample.stack] += sample.ticks
    return [[name, count, _with_source(stack)] for (name, stack), count in counts.most_common(query["rows_max"])]


def _with_source(stack: _Stack) -> list[Any]:
    return [[*frame, linecache.getline(frame[1], frame[3]).lstrip()[:200]] for frame in stack]
