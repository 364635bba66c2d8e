"""Separates the calls of a task that may wait for a store from those that may run the user's code.

A function whose record does not say that it waits runs on the main thread, where its reads keep their slot.
"""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable
from typing import Any, TypeAlias

from starling._dask_compat import patching
from starling._dask_compat.known_functions import Waiting, record_by_name
from starling._dask_compat.patches.stores import STORE_CALLS

_Function: TypeAlias = Callable[..., Any]
_Bind: TypeAlias = Callable[[_Function], _Function]


def route(function: _Function, bind: _Bind, bind_step: _Bind) -> _Function:
    """An equivalent function, in which all that may run the user's code is wrapped: by `bind` if that is the whole
    function, and by `bind_step` if it is one of several calls, of which another may wait."""
    if not _may_wait(function) or _lacks_patch():
        return bind(function)
    if _is_task(function):
        task: _Function = _route_node(function, bind_step)
        return task
    if _runs_node(function):
        return lambda node, *args: function(route(node, bind, bind_step), *args)
    if _waiting_of(function) is Waiting.AS_FIRST_ARGUMENT:
        return lambda inner, *args: (function if _may_wait(inner) else bind(function))(inner, *args)
    return function


def _lacks_patch() -> bool:
    """Only its patch moves a call of a reader or writer to the main thread, if that may run the user's code."""
    return bool(patching.skipped) and any(key in patching.skipped for key in STORE_CALLS)


def _may_wait(function: Any) -> bool:
    if _is_task(function):
        parts = function.args[0].values() if _is_subgraph(function) else ()
        inner = filter(_is_task, (*parts, *function.args, *function.kwargs.values()))
        return _may_wait(function.func) or any(map(_may_wait, inner))
    if type(function) is functools.partial:
        return _waiting_of(function.func) in (Waiting.FOR_STORE, Waiting.IN_STEPS)
    waiting = _waiting_of(function)
    if waiting is Waiting.WITH_DASKS_ENGINE:
        return str(function.engine.__module__).startswith("dask.")
    return waiting is not Waiting.NEVER or _runs_node(function)


def _waiting_of(function: object) -> Waiting:
    record = record_by_name(function)
    return Waiting.NEVER if record is None else record.waiting


def _route_node(node: Any, bind: _Bind) -> Any:
    if not _is_task(node):
        return node
    args = [_route_node(argument, bind) for argument in node.args]
    kwargs = {name: _route_node(value, bind) for name, value in node.kwargs.items()}
    function = node.func
    if _is_subgraph(node):
        args[0] = {key: _route_node(inner, bind) for key, inner in args[0].items()}
    elif _name_of(function) != "dask.to_container":
        function = route(function, bind, bind)
    return sys.modules["dask._task_spec"].Task(node.key, function, *args, **kwargs)


def _is_task(value: Any) -> bool:
    task_class = getattr(sys.modules.get("dask._task_spec"), "Task", None)
    return task_class is not None and type(value).__call__ is task_class.__call__


def _is_subgraph(task: Any) -> bool:
    return _name_of(task.func) == "dask._execute_subgraph" and type(task.args[0]) is dict


def _runs_node(function: Any) -> bool:
    return _name_of(function) in ("starling._run", "starling._split") and function.__module__ == "starling.dask"


def _name_of(function: object) -> str:
    """Functions that travel by value have no identity. This looks up no attribute of a user's object."""
    named = function if type(function) is types.FunctionType else type(function)
    return f"{str(named.__module__).partition('.')[0]}.{named.__name__}"
