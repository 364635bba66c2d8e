"""A sampling profiler for the tasks in this process.

A thread samples the stacks of the task threads, only on request from the node. Each sample needs the GIL, so a library
call that holds the GIL counts as a single sample.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from types import FrameType
from typing import Any, Final, TypeAlias

from starling._core.thread_frames import current_frames
from starling._protocol import call_format, main_thread, wire
from starling._protocol.wire import Connection
from starling._worker import stack_history, unneeded_tasks

_SAMPLE_INTERVAL_SECONDS: Final = 0.01
"""The time between two samples in seconds."""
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
    stacks: Stacks = Counter()
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        _sample_once({thread: it for thread, it in list(functions.items()) if only in (None, thread)}, stacks)
        time.sleep(_SAMPLE_INTERVAL_SECONDS)
    return stacks


def _sample_once(functions: RunningFunctions, stacks: Stacks) -> None:
    # No frame may outlive this function, since it would keep the values of its task in memory.
    frames = current_frames()
    for thread, function in functions.items():
        name = call_format.name_of(function)
        stack = (name, _frame_names(frames.get(main_thread.executing_thread(thread))))
        if len(stacks) >= _STACKS_MAX and stack not in stacks:
            stack = (name, ())
        stacks[stack] += 1


def _frame_names(innermost: FrameType | None) -> tuple[str, ...]:
    """The functions on a task's stack, each as `function (file:line)`."""
    names: list[str] = []
    for frame in itertools.islice(stack_history.task_frames(innermost), _FRAMES_MAX):
        code = frame.f_code
        # Python 3.10 has no qualified names here.
        name = getattr(code, "co_qualname", code.co_name)
        names.append(f"{name} ({os.path.basename(code.co_filename)}:{frame.f_lineno})")
    return tuple(reversed(names))


def _encode_stacks(stacks: Stacks) -> dict[str, Any]:
    """Encodes the stacks for sending, with a string table for the names."""
    numbers: dict[str, int] = {}

    def number(name: str) -> int:
        return numbers.setdefault(name, len(numbers))

    rows = [[number(function), [number(name) for name in names], count] for (function, names), count in stacks.items()]
    return {"names": list(numbers), "stacks": rows}
