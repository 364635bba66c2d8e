"""Finds the user's functions that a task runs, after which the dashboard and the progress bar name it.

Keys do not tell that, since fusion keeps only the key of the last step. Delayed calls keep the names of their keys,
which are those of their functions unless the user has chosen others. For the same reason, this finds the tasks that
read.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Hashable, Iterable
from typing import Any, Final

from starling._dask_compat import block_functions
from starling._dask_compat.flat_tasks import flatten_with_keys
from starling._dask_compat.graphs import GraphNode, Task
from starling._dask_compat.known_functions import file_functions, record_of
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster
from starling._protocol import serialization

_FRAMEWORKS: Final = sys.stdlib_module_names | {
    *("starling", "dask", "dask_expr", "distributed", "toolz", "cytoolz", "tlz"),
    *("numpy", "pandas", "pyarrow", "xarray", "flox", "numbagg", "bottleneck", "opt_einsum", "zarr", "fsspec"),
}
"""The packages whose functions the collections themselves put into tasks. Any other function counts as the user's."""
_OWN_STEPS: Final = frozenset(("starling", "dask", "dask_expr", "toolz", "cytoolz", "tlz", "operator", "_operator"))
"""The packages whose functions take next to no time in a task that belongs to no array, frame or bag."""
_QUICK_BUILTINS: Final = frozenset(map(id, (dict, getattr, len, list, max, min, set, sorted, sum, tuple)))
_CALLERS: Final = ("apply", "methodcaller")
"""With these, Dask calls a function or a method of the user's."""
_READER_NAMES: Final = frozenset([record.name.split(":")[-1].split(".")[-1] for record in file_functions.READERS])
_READER: Final = ""
"""Stands for a known reader among the names."""
_NAMES_MAX: Final = 3
_ITEMS_MAX: Final = 32
"""A longer container is data, and not the arguments of a call."""
_DEPTH_MAX: Final = 4
_LEAVES: Final = frozenset((*serialization.PLAIN, slice))

_Names = tuple[str, ...]


def find_function_names(graph: TaskGraph, target: TargetCluster) -> None:
    """Sets `graph.function_names`, `graph.users_calls` and `graph.reads`."""
    finder = _NameFinder()
    names_by_key = finder.of_blocks(graph)
    graph.users_calls = finder.users_calls
    if not names_by_key and not finder.users_calls:
        return
    for last, steps in graph.groups.items():
        names: _Names = ()
        for step in steps:
            names += names_by_key.pop(step, ())
        if names:
            names_by_key[last] = names
        if not finder.users_calls.isdisjoint(steps):
            finder.users_calls.add(graph.task_key(last))
    join = functools.cache(_join_names)
    for key, names in names_by_key.items():
        task_key = graph.task_key(key) if type(graph.nodes[key]) is ChainTask else key
        if label := join(names):
            graph.function_names[task_key] = label
        else:
            graph.reads.add(task_key)


def _join_names(names: _Names) -> str:
    return "-".join([name for name in dict.fromkeys(names) if name != _READER][:_NAMES_MAX])


class _NameFinder:
    """Examines one task of each kind."""

    def __init__(self) -> None:
        self.users_calls: set[Key] = set()
        self._by_kind: dict[Hashable, _Names] = {}
        # By a value's id and depth. Each entry keeps its value alive, so that the id stays its own.
        self._by_value: dict[tuple[int, int], tuple[_Names, object]] = {}

    def of_blocks(self, graph: TaskGraph) -> dict[Key, _Names]:
        """Only the blocks that have any. This loop sees every task of a graph, so it calls nothing for most."""
        by_kind, found = self._by_kind, {}
        is_users_call: dict[int, bool] = {}
        for key, node in graph.nodes.items():
            if type(key) is not tuple:
                if type(node) is Task:
                    if id(node.func) not in is_users_call:
                        is_users_call[id(node.func)] = _is_users_call(node.func)
                    if is_users_call[id(node.func)]:
                        self.users_calls.add(key)
                continue
            names: _Names = ()
            for step in node.tasks if type(node) is ChainTask else (node,):
                kind: Hashable
                if type(step) is LayerTask:
                    kind = id(step.layer)
                elif not isinstance(step, Task):
                    continue
                elif str(getattr(step.func, "__module__", "")).startswith("starling."):
                    # Starling's runners take the functions of several layers, which may differ from block to block.
                    kind = key[:1], *map(id, filter(callable, step.args))
                else:
                    kind = step.key[:1] if type(step.key) is tuple else key[:1]
                if kind not in by_kind:
                    by_kind[kind] = self._names_in(_literals_of(step), _DEPTH_MAX)
                names += by_kind[kind]
            if names:
                found[key] = names
        return found

    def _names_in(self, values: Iterable[Any], depth: int) -> _Names:
        names: _Names = ()
        for value in values:
            if type(value) in _LEAVES:
                continue
            entry = id(value), depth
            if entry not in self._by_value:
                self._by_value[entry] = self._examine(value, depth), value
            names += self._by_value[entry][0]
        return names

    def _examine(self, value: Any, depth: int) -> _Names:
        parts = _parts_of(value)
        if parts is not None:
            return self._names_in(parts, depth - 1) if depth else ()
        if not callable(value):
            return ()
        name = getattr(value, "__name__", None)
        if not _is_of_user(value):
            is_reader = type(value).__name__ in _READER_NAMES or (isinstance(name, str) and name in _READER_NAMES)
            return (_READER,) if is_reader else ()
        return (name.strip("<>") if isinstance(name, str) else type(value).__name__,)


def _literals_of(node: GraphNode) -> list[Any]:
    if type(node) is LayerTask and (pattern := node.layer.pattern) is not None:
        return pattern.example.literals if pattern.are_variables_immutable else node.literals()
    try:
        task, _ = flatten_with_keys(node.expand() if type(node) is LayerTask else node)
    except ValueError:
        return []
    return task.literals


def _parts_of(value: Any) -> Iterable[Any] | None:
    """The items of a container, or what a wrapper calls. `None` for any other value."""
    kind = type(value)
    if kind in (tuple, list, dict):
        if len(value) > _ITEMS_MAX:
            return ()
        return list(value.values() if kind is dict else value)
    if not callable(value):
        return None
    if kind is functools.partial or block_functions.is_toolz(value, "curry"):
        return value.func, *value.args, *(value.keywords or {}).values()
    if block_functions.is_toolz(value, "Compose"):
        return value.first, *value.funcs
    if kind.__name__ == "vectorize" and kind.__module__.startswith("numpy"):
        return (value.pyfunc,)
    return None


def _is_users_call(function: Any) -> bool:
    """False for the steps with which Dask and xarray put a result together, and for a `delayed(sum)`."""
    while type(function) is functools.partial:
        function = function.func
    package = str(getattr(function, "__module__", None)).partition(".")[0]
    name = str(getattr(function, "__name__", ""))
    if package in _OWN_STEPS:
        return name in _CALLERS or type(function).__name__ in _CALLERS
    return id(function) not in _QUICK_BUILTINS and not (package == "xarray" and name.startswith("_"))


def _is_of_user(function: object) -> bool:
    # A class is mostly a dtype or an option, and a method of a built-in class has no module.
    module = None if isinstance(function, type) else getattr(function, "__module__", None)
    return isinstance(module, str) and module.partition(".")[0] not in _FRAMEWORKS and record_of(function) is None
