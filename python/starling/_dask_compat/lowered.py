"""The lowered task graph that the client submits, in a form that is independent of the Dask release."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from dask._task_spec import GraphNode, convert_legacy_graph
from dask.highlevelgraph import HighLevelGraph

Graph = Mapping[Any, GraphNode]

INLINE_BYTES_MAX: Final = 16 * 1024
"""Literal values up to this size are inlined into the calls that use them."""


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
    if not isinstance(graph, HighLevelGraph):
        return max(map(largest_block_bytes, graph.operands), default=0) if "HLG" in type(graph).__name__ else 0
    arrays = (layer.collection_annotations or {} for layer in graph.layers.values())
    sizes = (
        math.prod(it["chunksize"]) * it["dtype"].itemsize for it in arrays if it.get("chunk_type") == "numpy.ndarray"
    )
    return int(max((size for size in sizes if not math.isnan(size)), default=0))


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
