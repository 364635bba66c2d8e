"""Adds the tasks of exchanges to a collection's graph."""

from __future__ import annotations

import functools
from collections.abc import Callable, Hashable
from typing import Any

from dask.base import clone_key
from dask.graph_manipulation import chunks
from dask.highlevelgraph import HighLevelGraph, Layer, MaterializedLayer

from starling._dask_compat.graphs import Task, TaskRef


class _ExchangeLayer(MaterializedLayer):  # type: ignore[misc]
    def clone(self, keys: set[Any], seed: Hashable, bind_to: Any = None) -> tuple[Layer, bool]:
        """Serves Dask's `clone` and `bind`, which rename the dependencies only of tasks that are tuples."""
        tasks, is_bound = {}, False
        for key, task in self.items():
            if key not in keys:
                tasks[key] = task
                continue
            renamed = {name: clone_key(name, seed) for name in task.dependencies if name in keys}
            new_key = clone_key(key, seed)
            tasks[new_key] = task.substitute(renamed, key=new_key)
            if bind_to is not None and not renamed:
                tasks[new_key], is_bound = Task(new_key, chunks.bind, tasks[new_key], TaskRef(bind_to)), True
        return _ExchangeLayer(tasks), is_bound


def add_layer(source: Any, name: str, tasks: dict[Any, Any]) -> HighLevelGraph:
    """The graph of `source` with one more layer, which has the current annotations."""
    layer = _ExchangeLayer(tasks)
    if layer.annotations:
        items = layer.annotations.items()
        layer.annotations = {option: functools.partial(_annotate, it) if callable(it) else it for option, it in items}
    return HighLevelGraph.from_collections(name, layer, dependencies=[source])


def _annotate(annotation: Callable[[Any], Any], key: Any) -> Any:
    """In the layers that these replace, all keys are tuples. The task that collects the writes has a string."""
    return annotation((key, 0) if isinstance(key, str) else key)


# A published collection has these names, which clients of earlier releases can load. See `_pickle_names.py`.
_ExchangeLayer.__module__ = _annotate.__module__ = "starling._dask_hooks.exchanges.layers"
