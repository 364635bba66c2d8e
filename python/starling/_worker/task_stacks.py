"""Reads the stack of a running task from another thread."""

from __future__ import annotations

import opcode
from collections.abc import Iterator
from types import FrameType
from typing import Final, NamedTuple, TypeAlias

from starling._core import task_context
from starling._core.thread_frames import current_frames
from starling._protocol import main_thread
from starling._worker.sample_clock import TICK_SECONDS, Period

_TASK_RUNNER_MODULES: Final = ("starling._worker.slot", "starling._worker.store_waits.lending")
"""The modules that call the functions of tasks."""
_RESUME: Final = opcode.opmap.get("RESUME")
"""The instruction with which a function begins or resumes. Python 3.10 has none."""


class StackFrame(NamedTuple):
    """A function on a stack. Unlike Python's frame, it keeps no value of the task in memory."""

    name: str
    qualified_name: str
    file: str
    first_line: int
    line: int


Stack: TypeAlias = tuple[StackFrame, ...]
"""The outermost frame comes first. A task whose function is written in C has none."""


def stack_of(thread: int, period: Period | None = None) -> Stack:
    """The present stack of the task on a thread, or the one in which it has spent the `period` of a sample."""
    if period is None:
        return _read_stack(thread, is_late=False)
    if thread not in period.stacks:
        period.stacks[thread] = _read_stack(thread, is_late=period.seconds > TICK_SECONDS)
    return period.stacks[thread]


def _read_stack(thread: int, is_late: bool) -> Stack:
    # The frames of all threads include this one. In a variable, they would form a cycle that keeps tasks' data.
    innermost = current_frames().get(main_thread.executing_thread(thread))
    # After a long operator, such as `**`, Python may keep the GIL until the next function begins, which is innocent.
    if is_late and innermost is not None and _has_just_begun(innermost):
        innermost = innermost.f_back
    return tuple(reversed([_describe(frame) for frame in _task_frames(innermost)]))


def has_held_gil(period: Period) -> bool:
    """True if a sample has waited for the GIL, and only one task can have held it."""
    shares_process_with_program = task_context.process_slot is None
    return period.has_waited_for_gil and len(task_context.functions_by_thread) == 1 and not shares_process_with_program


def _task_frames(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None and frame.f_globals.get("__name__") not in _TASK_RUNNER_MODULES:
        yield frame
        frame = frame.f_back


def _has_just_begun(frame: FrameType) -> bool:
    return frame.f_lasti < 0 or frame.f_code.co_code[frame.f_lasti] == _RESUME


def _describe(frame: FrameType) -> StackFrame:
    code = frame.f_code
    # Python 3.10 has no qualified names here.
    qualified_name = getattr(code, "co_qualname", code.co_name)
    line = frame.f_lineno or code.co_firstlineno
    return StackFrame(code.co_name, qualified_name, code.co_filename, code.co_firstlineno, line)
