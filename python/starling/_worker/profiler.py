"""A sampling profiler for the tasks in this process.

A thread samples the stacks of the task threads, only on request from the node. `sample_clock.py` explains how calls
that hold the GIL are counted.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from starling._core.thread_frames import HOLDS_GIL
from starling._protocol import call_format, wire
from starling._protocol.wire import Connection
from starling._worker import stack_history, unneeded_tasks
from starling._worker.sample_clock import TICK_SECONDS, Period, SampleClock, take_due_samples
from starling._worker.task_stacks import Stack, has_held_gil, stack_of

_DELAY_SECONDS_MIN: Final = 0.25
"""A shorter delay of a request does not matter."""
_WAKE_UP_SECONDS: Final = 0.1
"""The time in which a waiting request is read, once the GIL is free."""
_FRAMES_MAX: Final = 64
"""The maximum stack depth. Deeper stacks keep their innermost frames."""
_STACKS_MAX: Final = 10_000
"""The maximum number of distinct stacks. Further samples are counted without their frames."""

RunningFunctions: TypeAlias = Mapping[int, Callable[..., Any]]
"""The function of each running task, by thread id."""
RunningTasks: TypeAlias = Mapping[int, int]
"""The number of each running task of a slot, by thread id."""
Stacks: TypeAlias = Counter[tuple[str, tuple[str, ...]]]
"""Sample counts by task function and stack, outermost frame first."""


def start(requests: socket.socket, functions: RunningFunctions, tasks: RunningTasks, thread: int | None = None) -> None:
    """Starts a thread that serves profile requests from this socket, for all tasks or only the one on `thread`."""
    requests.setblocking(True)
    arguments = (requests, functions, tasks, thread)
    threading.Thread(target=_serve_requests, args=arguments, name="starling-profile", daemon=True).start()


def _serve_requests(
    requests: socket.socket, functions: RunningFunctions, tasks: RunningTasks, thread: int | None
) -> None:
    # A new thread may get the id of an earlier one.
    connection, started = Connection(requests), time.time()
    # The socket fails only when the slot has ended.
    with requests, contextlib.suppress(OSError):
        while frames := connection.receive():
            take_due_samples()
            for frame in frames:
                query = json.loads(frame.body) if frame.kind == wire.ASK else None
                if query is not None and query["subject"] == "unneeded":
                    answer: Any = unneeded_tasks.stop_after_call(tasks, query["task"])
                elif query is not None:
                    answer = stack_history.answer(query, thread, started)
                else:
                    (milliseconds,) = struct.unpack("<I", frame.body)
                    answer = _encode_stacks(sample(functions, milliseconds / 1000, thread))
                connection.put(wire.PROFILE, frame.number, json.dumps(answer).encode())
                connection.flush()


def sample(functions: RunningFunctions, seconds: float, only: int | None = None) -> Stacks:
    """Samples the threads in `functions`, or `only` one of them, for some seconds."""
    profile = _Profile(functions, only, max(1, round(seconds / TICK_SECONDS)))
    profile.add_delaying_calls()
    with contextlib.closing(SampleClock(profile.add_sample)) as clock:
        while profile.ticks_left > 0:
            clock.wait()
    return profile.stacks


class _Profile:
    """The stacks of one request."""

    def __init__(self, functions: RunningFunctions, only: int | None, ticks: int) -> None:
        self._functions, self._only = functions, only
        self.ticks_left = ticks
        self.stacks: Stacks = Counter()

    def add_delaying_calls(self) -> None:
        """Begins the profile with the call that has just released the GIL, if there is one.

        The request may have waited for that call since its start. The node would not wait for a whole profile after it.
        """
        recent = stack_history.samples_since(time.time() - _WAKE_UP_SECONDS, self._only)
        late = {sample.thread: sample for sample in recent if sample.late_seconds >= _DELAY_SECONDS_MIN}
        for sample in late.values():
            self._add(sample.function, sample.stack, sample.holds_gil, sample.ticks)
        self.ticks_left -= max((sample.ticks for sample in late.values()), default=0)

    def add_sample(self, period: Period) -> None:
        if self.ticks_left <= 0:
            return
        for thread, function in list(self._functions.items()):
            if self._only in (None, thread):
                stack, ticks = stack_of(thread, period), period.of_task(thread).ticks
                self._add(call_format.name_of(function), stack, has_held_gil(period), ticks)
        self.ticks_left -= period.ticks

    def _add(self, function: str, stack: Stack, holds_gil: bool, ticks: int) -> None:
        key = (function, _frame_names(function, stack, holds_gil))
        if len(self.stacks) >= _STACKS_MAX and key not in self.stacks:
            key = (function, ())
        self.stacks[key] += min(ticks, self.ticks_left)


def _frame_names(function: str, stack: Stack, holds_gil: bool) -> tuple[str, ...]:
    """The functions on a task's stack, each as `function (file:line)`."""
    names = [f"{frame.qualified_name} ({os.path.basename(frame.file)}:{frame.line})" for frame in stack[-_FRAMES_MAX:]]
    # The mark is no frame of its own, which would take the function's place among the busiest ones.
    if holds_gil:
        names.append(f"{names.pop() if names else function} {HOLDS_GIL}")
    return tuple(names)


def _encode_stacks(stacks: Stacks) -> dict[str, Any]:
    """Encodes the stacks for sending, with a string table for the names."""
    numbers: dict[str, int] = {}

    def number(name: str) -> int:
        return numbers.setdefault(name, len(numbers))

    rows = [[number(function), [number(name) for name in names], count] for (function, names), count in stacks.items()]
    return {"names": list(numbers), "stacks": rows}
