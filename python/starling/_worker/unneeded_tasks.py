"""Handles the notice that a running task has become unneeded, which `crates/pyhost/src/finishing.rs` sends.

The task begins no further call. The answer says what it is calling now, and whether the node may kill it for that. All
of this runs on another thread and reads the task's stack, so a task that stays needed pays nothing.
"""

from __future__ import annotations

import contextlib
import functools
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from types import FrameType
from typing import Any, Final

from starling._core.task_context import functions_by_thread
from starling._core.thread_frames import current_frames
from starling._dask_compat import running_nodes
from starling._protocol import call_format, main_thread, task_keys, unneeded

_DASKS_PACKAGES: Final = ("dask", "starling", "toolz", "cytoolz", "contextlib")
_KNOWN_PACKAGES: Final = (*_DASKS_PACKAGES, "flox", "numbagg", "numpy", "pandas", "pyarrow", "scipy", "xarray")
"""A call of any other package finishes, which is decided without importing the records of functions."""


def stop_after_call(running: Mapping[int, int], number: int) -> dict[str, Any] | None:
    """Describes the current call of the task with this number. `None` if that is not among the `running` tasks."""
    thread = next((thread for thread, task in dict(running).items() if task == number), 0)
    entry, function = task_keys.calls_by_thread.get(thread), functions_by_thread.get(thread)
    key, step_key = task_keys.running_keys(thread)
    if entry is None or function is None or running.get(thread) != number:
        return None
    description = {
        "function": call_format.name_of(function),
        "keys": [task_keys.key_text(key), task_keys.key_text(step_key)],
        "has_resources": b'"resources":' in task_keys.key_and_options(entry[0])[1],
        "is_harmless_to_stop": False,
        "is_outside_writer": key is None,
        "is_writer": False,
    }
    # A set-up call has no key. Later tasks of the process rely on it.
    if key is None:
        return description
    unneeded.tasks[thread] = entry
    frames = _stack_of(thread)
    if running.get(thread) != number:
        return None
    # If the stack cannot be examined, the call finishes.
    with contextlib.suppress(Exception):
        current = _current_function(frames)
        operands = _guard_next_calls(frames)
        # The task may have begun another call before the guards were in place.
        is_writer = _is_writer(_stack_of(thread))
        description.update(is_outside_writer=is_writer is False, is_writer=is_writer is True)
        description["function"] = _name_of_call(frames, [current, *operands]) or description["function"]
        description["is_harmless_to_stop"] = current is time.sleep or _only_computes_or_reads(frames, operands)
    return description


def _stack_of(thread: int) -> list[FrameType]:
    """Outermost first. The frames of a call that has borrowed the main thread follow those of the task's own."""
    innermost = current_frames()
    frames: list[FrameType] = []
    for each in dict.fromkeys([thread, main_thread.executing_thread(thread)]):
        frames += reversed(list(_frames_of_task(innermost.get(each))))
    return frames


def _frames_of_task(frame: FrameType | None) -> Iterator[FrameType]:
    # A thread that has borrowed the main thread waits within the module that lends it.
    while frame is not None and unneeded.module_of(frame).endswith(".lending") and frame.f_code.co_name == "_call":
        frame = frame.f_back
    return unneeded.frames_within_slot(frame)


def _guard_next_calls(frames: list[FrameType]) -> list[object]:
    """Puts a check before each call that Dask's nodes have still to make. Returns the functions and operands of the
    innermost program or node, among which the current call is."""
    operands: list[object] = []
    is_within_node = False
    for frame in frames:
        if not unneeded.is_runner(frame):
            break
        variables = frame.f_locals
        if (node := running_nodes.node_of(frame)) is not None:
            if not is_within_node:
                operands = [*running_nodes.wrap_functions(node, _checked), running_nodes.inputs_of(frame)]
            is_within_node = True
        elif "registers" in variables:
            operands, is_within_node = list(variables["registers"]), False
        elif frame is frames[0] and "args" in variables:
            operands = [variables["function"], variables["args"], variables["kwargs"]]
    return operands


def _checked(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.partial(_call_if_needed, function)


def _call_if_needed(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    unneeded.check()
    return function(*args, **kwargs)


def _package_of(frame: FrameType) -> str:
    return unneeded.module_of(frame).partition(".")[0]


def _name_of_call(frames: list[FrameType], operands: list[object]) -> str | None:
    name = next((frame.f_code.co_name for frame in frames if _package_of(frame) not in _DASKS_PACKAGES), None)
    if name is not None and not name.startswith("__"):
        return name
    # A function that is written in C has no frame, and a name like `__exit__` tells the user nothing.
    return next((call_format.name_of(value) for value in operands if callable(value)), None)


def _only_computes_or_reads(frames: list[FrameType], operands: list[object]) -> bool:
    packages = (_package_of(frame) for frame in frames if _package_of(frame) not in _DASKS_PACKAGES)
    if not operands or next(packages, "dask") not in _KNOWN_PACKAGES:
        return False
    # Plain futures are spared the import of both.
    if "dask" not in sys.modules and "numpy" not in sys.modules:
        return False
    # This registers the records of arrays.
    import starling._blocks.passes  # noqa: F401
    from starling._dask_compat.known_functions import Access
    from starling._dask_compat.task_access import AccessFinder

    return AccessFinder().of_value(operands) <= Access.READS


def _is_writer(frames: list[FrameType]) -> bool | None:
    """True if the current call is a known writer's, and `None` if that call is not known. The guards keep a later one
    from beginning."""
    if (function := _current_function(frames)) is None:
        return None
    if "dask" not in sys.modules:
        return False
    from starling._dask_compat.known_functions import Access, file_functions
    from starling._dask_compat.task_access import AccessFinder

    if AccessFinder().of_value(function) is Access.WRITES:
        return True
    # The function may only pass its arguments on to a writer, as Dask's `apply` does.
    writers = {(record.package, re.split("[:.]", record.name)[-1]) for record in file_functions.WRITERS}
    for frame in frames:
        if (_package_of(frame), frame.f_code.co_name) in writers:
            return True
        if _package_of(frame) not in _DASKS_PACKAGES:
            break
    return False


def _current_function(frames: list[FrameType]) -> object:
    """What the innermost program or node is calling, or is about to call. `None` if the task has not got that far."""
    function = None
    for frame in frames:
        if not unneeded.is_runner(frame):
            break
        variables = frame.f_locals
        if (node := running_nodes.node_of(frame)) is not None:
            function = node.func
        elif "registers" in variables:
            function = variables.get("function")
        elif frame is frames[0] and "args" in variables:
            # One of Starling's functions runs a node, which has no guards yet.
            runs_node = str(getattr(variables["function"], "__module__", "")).startswith("starling.")
            function = None if runs_node else variables["function"]
    return function
