"""The lowered task graph that the client submits, in a form that is independent of the Dask release."""

from __future__ import annotations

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


def lower_graph(dsk: Mapping[Any, Any], keys: Any) -> Lowered:
    """The tasks of a dict or a `HighLevelGraph`."""
    layers = dsk.layers if isinstance(dsk, HighLevelGraph) else {}
    annotations: dict[str, dict[Any, Any]] = {}
    for layer in layers.values():
        for name, value in (layer.annotations or {}).items():
            annotations.setdefault(name, {}).update({key: value(key) if callable(value) else value for key in layer})
    return Lowered(convert_legacy_graph(dsk), keys, annotations, list(layers))


def map_keys(keys: Any, function: Callable[[Any], Any]) -> Any:
    """Applies a function to the keys in nested lists."""
    return [map_keys(key, function) for key in keys] if isinstance(keys, list) else function(keys)
