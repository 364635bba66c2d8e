"""Separates the calls of a task that may wait for a store from those that may run the user's code.

A function that is missing here runs on the main thread, where its reads keep their slot.
"""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable
from typing import Any, Final, TypeAlias

_Function: TypeAlias = Callable[..., Any]
_Bind: TypeAlias = Callable[[_Function], _Function]

_RUNNERS: Final = frozenset(
    (
        "starling.FusedSteps",
        "starling.run_batch",
        "starling.run_branches",
        "starling.run_program",
        "starling.run_template",
    )
)
"""They route the functions that they call."""
_READERS_AND_WRITERS: Final = frozenset(
    (
        "dask._fragment_to_table",
        "dask._load_multiple_files",
        "dask._write_csv",
        "dask.getter",
        "dask.getter_inline",
        "dask.getter_nofancy",
        "dask.load_store_chunk",
        "dask.read_block_from_file",
        "dask.store_chunk",
        "odc._dask_loader_tyx",
    )
)
"""They lead to one of `remote_access.FUNCTIONS`, whose hook moves a call that is not known to be safe."""
_PARQUET_CLASSES: Final = ("dask.ParquetFunctionWrapper", "dask.ToParquetFunctionWrapper")
_PARQUET_CALLERS: Final = ("starling._read_categories", "starling._read_part", "starling.write_partition")
"""Their first argument has one of these classes."""


def route(function: _Function, bind: _Bind, bind_step: _Bind) -> _Function:
    """An equivalent function, in which all that may run the user's code is wrapped: by `bind` if that is the whole
    function, and by `bind_step` if it is one of several calls, of which another may wait."""
    if not _may_wait(function):
        return bind(function)
    if _is_task(function):
        task: _Function = _route_node(function, bind_step)
        return task
    if _runs_node(function):
        return lambda node, *args: function(route(node, bind, bind_step), *args)
    if _name_of(function) in _PARQUET_CALLERS:
        return lambda inner, *args: (function if _may_wait(inner) else bind(function))(inner, *args)
    return function


def _may_wait(function: Any) -> bool:
    if _is_task(function):
        parts = function.args[0].values() if _is_subgraph(function) else ()
        inner = filter(_is_task, (*parts, *function.args, *function.kwargs.values()))
        return _may_wait(function.func) or any(map(_may_wait, inner))
    if type(function) is functools.partial:
        return _name_of(function.func) in _RUNNERS or _name_of(function.func) in _READERS_AND_WRITERS
    name = _name_of(function)
    if name in _PARQUET_CLASSES:
        return str(function.engine.__module__).startswith("dask.")
    return name in _RUNNERS or name in _READERS_AND_WRITERS or name in _PARQUET_CALLERS or _runs_node(function)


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
