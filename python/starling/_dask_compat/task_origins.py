"""Finds the block and the file that a task of a Dask graph works on, for the note of its error."""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from dask.blockwise import Blockwise
from dask.highlevelgraph import HighLevelGraph

from starling._dask_compat.flat_tasks import flatten_with_keys
from starling._dask_compat.graphs import Alias, Graph, GraphNode, Task
from starling._dask_compat.known_functions import Access
from starling._dask_compat.lazy_tasks import ChainTask, LazyTask
from starling._dask_compat.task_access import AccessFinder

_ANCESTORS_MAX: Final = 1000
_DEPTH_MAX: Final = 12
_WRAPPED: Final = ("array", "_array", "datastore", "_manager")
"""The attributes through which xarray's lazy arrays lead to their file."""


class Block(NamedTuple):
    position: tuple[int, ...]
    chunks: tuple[tuple[int, ...], ...] | None
    """Those of its array, if they are known."""


def find_key(graph: Graph, task_key: Any) -> Any:
    """The key of the node that has run under this key, or `None`."""
    if task_key in graph:
        return None if _is_future(graph, task_key) else task_key
    chains = ((key, node) for key, node in graph.items() if type(node) is ChainTask)
    return next((key for key, node in chains if node.fused_key() == task_key), None)


def ancestors(graph: Graph, key: Any, count_max: int) -> dict[Any, Any] | None:
    """The task and those before it, down to the futures. `None` if there are more than `count_max`."""
    nodes: dict[Any, Any] = {}
    stack = [key]
    while stack:
        name = stack.pop()
        if name not in nodes and not _is_future(graph, name):
            nodes[name] = _expanded(graph[name])
            stack += graph[name].dependencies
            if len(nodes) > count_max:
                return None
    return nodes


def find_block(expression: Any, node: Any, code: types.CodeType | None) -> Block | None:
    """The block that the user's function in a node computes. Fusion gives the node the key of a later array, whose
    blocks may have other numbers. `None` unless there is exactly one such block."""
    layers = _layers_of(expression)
    finder = AccessFinder()
    blocks: dict[tuple[Any, ...], Any] = {}
    for key, step in _steps_of(node):
        if type(key) is tuple and key and key[0] in layers:
            blocks.update(_fused_blocks(layers, key, step, node.dependencies))
    unknown = [key for key, task in blocks.items() if finder.of_task(task) is Access.UNKNOWN]
    found = [key for key in unknown if code and _calls(blocks[key], code)] or unknown
    if len(found) != 1:
        return None
    name, *position = found[0]
    return Block(tuple(map(int, position)), (layers[name].collection_annotations or {}).get("chunks"))


def find_partition(expression: Any, key: Any) -> int | None:
    """The number of the partition in a partitionwise step of a frame. Shuffles and reductions have other numbers."""
    frames = sys.modules.get("dask.dataframe.dask_expr._expr")
    if frames is None or not hasattr(expression, "walk") or type(key) is not tuple or len(key) != 2:
        return None
    is_partitionwise = any(isinstance(step, frames.Blockwise) and step._name == key[0] for step in expression.walk())
    return int(key[1]) if is_partitionwise else None


def find_file(graph: Graph, key: Any) -> str | None:
    """The only file that the task and those before it read. `None` if there are several, or perhaps others."""
    nodes = ancestors(graph, key, _ANCESTORS_MAX) or {}
    finder = AccessFinder()
    files: set[str] = set()
    for node in nodes.values():
        # Persisted data may come from any file.
        if not node.dependencies <= nodes.keys():
            return None
        task, _ = flatten_with_keys(node)
        own_files = {path for literal in task.literals for path in _paths_in(literal, _DEPTH_MAX)}
        # A writer's literals also have its target.
        if own_files and finder.of_task(node) is Access.WRITES:
            return None
        files |= own_files
    return files.pop() if len(files) == 1 else None


def _is_future(graph: Graph, key: Any) -> bool:
    node = graph.get(key)
    return not isinstance(node, GraphNode) or (isinstance(node, Alias) and node.target == key)


def _layers_of(expression: Any) -> dict[Any, Any]:
    if isinstance(expression, HighLevelGraph):
        return dict(expression.layers)
    layers: dict[Any, Any] = {}
    for operand in expression.operands if "HLG" in type(expression).__name__ else ():
        layers |= _layers_of(operand)
    return layers


def _expanded(node: Any) -> Any:
    return node.expand() if isinstance(node, LazyTask) else node


def _steps_of(node: Any) -> Iterator[tuple[Any, Any]]:
    """The node, and those that Dask has fused into it, with their keys."""
    if type(node) is ChainTask:
        for task in node.tasks:
            yield from _steps_of(task)
        return
    yield node.key, node
    for fused in flatten_with_keys(_expanded(node))[1]:
        yield fused.key, fused


def _fused_blocks(layers: Mapping[Any, Any], key: Any, step: Any, inputs: Any) -> Iterator[tuple[Any, Any]]:
    """The key, and the blocks that blockwise fusion may have merged into it. Each comes with its layer's task."""
    stack, seen = [(key, step)], set(inputs)
    while stack:
        key, step = stack.pop()
        layer = layers[key[0]]
        if key in seen:
            continue
        seen.add(key)
        if not isinstance(layer, Blockwise):
            yield key, step
            continue
        # With `block_id` or `block_info`, the user's function is an argument of the layer.
        functions = [argument for argument, axes in layer.indices if axes is None and _is_function(argument)]
        yield key, Task(key, layer.task.func, *layer.task.args, *functions, **layer.task.kwargs)
        positions = dict(zip(layer.output_indices, key[1:], strict=True))
        for name, axes in layer.indices:
            if axes is not None and isinstance(layers.get(name), Blockwise):
                counts = zip(axes, layer.numblocks[name], strict=True)
                position = [0 if count == 1 else positions.get(axis) for axis, count in counts]
                if None not in position:
                    stack.append(((name, *position), None))


def _is_function(value: object) -> bool:
    return type(value) in (types.FunctionType, functools.partial)


def _calls(task: Any, code: types.CodeType) -> bool:
    for literal in flatten_with_keys(_expanded(task))[0].literals:
        while type(literal) is functools.partial:
            literal = literal.func
        if type(literal) is types.FunctionType:
            own = literal.__code__
            if (own.co_filename, own.co_firstlineno) == (code.co_filename, code.co_firstlineno):
                return True
    return False


def _paths_in(value: Any, depth: int) -> Iterator[str]:
    """The files of the sources in a literal. It opens none."""
    package, kind = type(value).__module__.partition(".")[0], type(value).__name__
    if depth == 0:
        return
    if (package, kind) == ("fsspec", "OpenFile"):
        yield value.fs.unstrip_protocol(value.path).removeprefix("file://")
    elif (package, kind) == ("zarr", "Array") and hasattr(value, "store_path"):
        yield str(value.store_path).removeprefix("file://")
    elif (package, kind) == ("dask", "FragmentWrapper"):
        yield value.fragment.path
    elif (package, kind) == ("xarray", "CachingFileManager"):
        yield from (path for path in value._args[:1] if isinstance(path, str))
    elif package == "xarray":
        for name in _WRAPPED if kind not in ("DataArray", "Dataset") else ():
            yield from _paths_in(getattr(value, name, None), depth - 1)
    elif type(value) is dict and "piece" in value:
        # A part of `read_parquet`.
        yield from (path for path in value["piece"][:1] if isinstance(path, str))
    elif type(value) in (list, tuple) and len(value) <= _ANCESTORS_MAX:
        for item in value:
            yield from _paths_in(item, depth - 1)
