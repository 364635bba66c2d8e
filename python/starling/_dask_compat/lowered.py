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


class Laziness(enum.Enum):
    """The graphs that `lazy_lowering.py` lowers in place of Dask."""

    NONE = enum.auto()
    LARGE = enum.auto()
    """For a journal. A lazy task has another fingerprint than Dask's, so this choice must be that of all releases."""
    LARGE_OR_FAST_BLOCKS = enum.auto()
    """Also the smaller graphs of arrays whose tasks the passes of fast blocks would take apart again, or
    that have many halos."""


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
    """Of the arrays in a graph or an expression whose blocks are NumPy's, and have a known size. Otherwise 0."""
    with _fallbacks.optional("the sizes of blocks"):
        return _largest_block_bytes(graph)
    return 0


def _largest_block_bytes(graph: Any) -> int:
    if not isinstance(graph, HighLevelGraph):
        return max(map(_largest_block_bytes, graph.operands), default=0) if "HLG" in type(graph).__name__ else 0
    arrays = (layer.collection_annotations or {} for layer in graph.layers.values())
    sizes = (
        math.prod(it["chunksize"]) * it["dtype"].itemsize for it in arrays if it.get("chunk_type") == "numpy.ndarray"
    )
    expanded = (_guess_block_bytes(it) for name, it in graph.layers.items() if str(name).startswith("finalize-hlg"))
    return int(max((size for size in (*sizes, *expanded) if not math.isnan(size)), default=0))


def _guess_block_bytes(tasks: Graph) -> int:
    """For an array that is the argument of a delayed call, as in `to_zarr(compute=False)`. Dask has expanded its
    layers, so only the slices that it reads are known. They are taken to be of `float32`."""
    examples = {key[0]: node for key, node in reversed(list(tasks.items())) if type(key) is tuple and key}
    flat = (task.literals for node in examples.values() if isinstance(node, GraphNode) and (task := flatten_task(node)))
    reads = (it for it in flat if any(getattr(each, "__name__", None) == "getter" for each in filter(callable, it)))
    indexes = (it for literals in reads for it in literals if type(it) is tuple and it and all(map(_is_range, it)))
    return 4 * max((math.prod(it.stop - it.start for it in index) for index in indexes), default=0)


def _is_range(value: Any) -> bool:
    return type(value) is slice and type(value.start) is type(value.stop) is int


def unwrap_copy(node: Any) -> Any:
    """The node inside the identity task with which Dask copies the graph of a delayed call's argument."""
    is_copy = type(node) is Task and getattr(node.func, "__qualname__", None) == "ProhibitReuse._identity"
    return node.args[0] if is_copy else node


def lower_graph(dsk: Mapping[Any, Any], keys: Any) -> Lowered:
    """The tasks of a dict or a `HighLevelGraph`."""
    layers = dsk.layers if isinstance(dsk, HighLevelGraph) else {}
    annotations: dict[str, dict[Any, Any]] = {}
    for layer in layers.values():
        for name, value in (layer.annotations or {}).items():
            annotations.setdefault(name, {}).update({key: value(key) if callable(value) else value for key in layer})
    return Lowered(convert_legacy_graph(dsk), keys, annotations, list(layers), None, largest_block_bytes(dsk))


def map_keys(keys: Any, function: Callable[[Any], Any]) -> Any:
    """Applies a function to the keys in nested lists."""
    return [map_keys(key, function) for key in keys] if isinstance(keys, list) else function(keys)
