"""Reaches the calls of a Dask task that is running. Dask has no hook between the calls that it has fused."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

_CONTAINER_FUNCTIONS: Final = ("_execute_subgraph", "to_container")


def node_of(frame: FrameType) -> Any:
    """The task whose call this frame is, or `None`."""
    task_class = getattr(sys.modules.get("dask._task_spec"), "Task", None)
    if task_class is None or frame.f_code is not task_class.__call__.__code__:
        return None
    return frame.f_locals["self"]


def inputs_of(frame: FrameType) -> object:
    """The values with which the task of such a frame was called."""
    return frame.f_locals.get("values")


def wrap_functions(node: Any, wrap: Callable[[Any], Any]) -> list[object]:
    """Replaces each function of a task, and of the tasks within it. Returns the original functions and the literals."""
    task_spec = sys.modules["dask._task_spec"]
    found: list[object] = []
    pending = [node]
    while pending:
        value = pending.pop()
        if isinstance(value, task_spec.DataNode):
            found.append(value.value)
        elif isinstance(value, task_spec.Task):
            operands = [*value.args, *value.kwargs.values()]
            name = getattr(value.func, "__name__", None)
            if name not in _CONTAINER_FUNCTIONS:
                found.append(value.func)
                value.func = wrap(value.func)
            elif name == "_execute_subgraph":
                operands[:1] = operands[0].values()
            pending += operands
        elif not isinstance(value, (task_spec.Alias, task_spec.TaskRef)):
            found.append(value)
    return found
