"""The lowered task graph that the client submits, in a form that is independent of the Dask release."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from dask._task_spec import GraphNode, Task, convert_legacy_graph
from dask.highlevelgraph import HighLevelGraph

from starling import _fallbacks
from starling._dask_compat.flat_tasks import flatten_task

Graph = Mapping[Any, GraphNode]

INLINE_BYTES_MAX: Final = 16 * 1024
"""Literal values up to this size are inlined into the calls that use them."""
_GUESSED_ITEM_BYTES: Final = 4
"""An array whose dtype is unknown is assumed to be `float32`."""


class Laziness(enum.Enum):
    """Selects the graphs that `lazy_lowering.py` lowers in place of Dask."""

    NONE = enum.auto()
    LARGE = enum.auto()
    """Only large graphs. A run with a journal uses this. A lazy task has another fingerprint than Dask's, so all
    releases must select the same graphs."""
    LARGE_OR_FAST_BLOCKS = enum.auto()
    """Also smaller graphs of arrays, if they have many halos, or if the passes of fast blocks would take Dask's tasks
    apart again."""


class Lowered(NamedTuple):
    graph: Graph
    keys: Any
    """The wanted keys, in nested lists."""
    annotations: Mapping[str, Mapping[Any, Any]]
    """The values by the annotation's name and the task's key."""
    layer_names: list[Any]
    """The names of the layers before fusion, where known."""
    expression: Any = None
    """The optimized expression whose tasks these are, if a scheduler was given one."""
    block_bytes: int = 0
    """See :func:`largest_block_bytes`."""


def largest_block_bytes(graph: Any) -> int:
    """The size of the largest NumPy block among the arrays of a graph or an expression, or 0 if no size is known."""
    with _fallbacks.optional("the sizes of blocks"):
        return _largest_block_bytes(graph)
    return 0


def _largest_block_bytes(graph: Any) -> int:
    if isinstance(graph, HighLevelGraph):
        return _largest_block_bytes_in_layers(graph.layers)
    # Expressions such as `HLGExpr` wrap a `HighLevelGraph`, or further such expressions.
    if "HLG" in type(graph).__name__:
        return max(map(_largest_block_bytes, graph.operands), default=0)
    return 0


def _largest_block_bytes_in_layers(layers: Mapping[Any, Any]) -> int:
    sizes = []
    for layer in layers.values():
        array = layer.collection_annotations or {}
        if array.get("chunk_type") == "numpy.ndarray":
            sizes.append(math.prod(array["chunksize"]) * array["dtype"].itemsize)
    for name, layer in layers.items():
        if str(name).startswith("finalize-hlg"):
            sizes.append(_guess_block_bytes(layer))
    # Dask gives an unknown chunk size as NaN.
    known_sizes = [size for size in sizes if not math.isnan(size)]
    return int(max(known_sizes, default=0))


def _guess_block_bytes(tasks: Graph) -> int:
    """Estimates the block size of an array that is the argument of a delayed call, as in `to_zarr(compute=False)`.

    Dask has expanded the array's layers into plain tasks, so only the slices that they read are known.
    """
    first_task_by_layer: dict[Any, GraphNode] = {}
    for key, node in tasks.items():
        if type(key) is tuple and key and key[0] not in first_task_by_layer:
            first_task_by_layer[key[0]] = node
    element_counts = []
    for node in first_task_by_layer.values():
        for index in _find_read_indexes(node):
            element_counts.append(math.prod(axis.stop - axis.start for axis in index))
    return _GUESSED_ITEM_BYTES * max(element_counts, default=0)


def _find_read_indexes(node: object) -> list[tuple[slice, ...]]:
    """The tuples of slices among the literals of a task, if it reads from an array with Dask's `getter`."""
    task = flatten_task(node) if isinstance(node, GraphNode) else None
    if task is None:
        return []
    functions = filter(callable, task.literals)
    if not any(getattr(function, "__name__", None) == "getter" for function in functions):
        return []
    indexes = []
    for literal in task.literals:
        if type(literal) is tuple and literal and all(map(_is_bounded_slice, literal)):
            indexes.append(literal)
    return indexes


def _is_bounded_slice(value: object) -> bool:
    return type(value) is slice and type(value.start) is int and type(value.stop) is int


def unwrap_copy(node: Any) -> Any:
    """Removes the identity task in which Dask wraps each node when it copies the graph of a delayed call's argument."""
    is_copy = type(node) is Task and getattr(node.func, "__qualname__", None) == "ProhibitReuse._identity"
    return node.args[0] if is_copy else node


def lower_graph(dsk: Mapping[Any, Any], keys: Any) -> Lowered:
    """Lowers a dict or a `HighLevelGraph`, without optimizing it."""
    layers = dsk.layers if isinstance(dsk, HighLevelGraph) else {}
    annotations: dict[str, dict[Any, Any]] = {}
    for layer in layers.values():
        for name, value in (layer.annotations or {}).items():
            value_by_key = annotations.setdefault(name, {})
            for key in layer:
                # Dask allows a function of the key in place of a value.
                value_by_key[key] = value(key) if callable(value) else value
    graph = convert_legacy_graph(dsk)
    return Lowered(graph, keys, annotations, layer_names=list(layers), block_bytes=largest_block_bytes(dsk))


def map_keys(keys: Any, function: Callable[[Any], Any]) -> Any:
    """Applies a function to the keys in nested lists."""
    if isinstance(keys, list):
        return [map_keys(key, function) for key in keys]
    return function(keys)
