"""Adds the tasks of exchanges to a collection's graph."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from dask.highlevelgraph import HighLevelGraph


def add_layer(source: Any, name: str, tasks: dict[Any, Any]) -> HighLevelGraph:
    """The graph of `source` with one more layer, which has the current annotations."""
    graph = HighLevelGraph.from_collections(name, tasks, dependencies=[source])
    layer = graph.layers[name]
    if layer.annotations:
        items = layer.annotations.items()
        layer.annotations = {option: functools.partial(_annotate, it) if callable(it) else it for option, it in items}
    return graph


def _annotate(annotation: Callable[[Any], Any], key: Any) -> Any:
    """In the layers that these replace, all keys are tuples. The task that collects the cuts has a string."""
    return annotation((key, 0) if isinstance(key, str) else key)
