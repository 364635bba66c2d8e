"""Adds the tasks of exchanges to the graph of an array or a bag."""

from __future__ import annotations

import functools
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any

from dask.base import clone_key
from dask.graph_manipulation import chunks
from dask.highlevelgraph import HighLevelGraph, Layer, MaterializedLayer

from starling._dask_compat.graphs import Task, TaskRef

if TYPE_CHECKING:
    from dask.typing import DaskCollection

    from starling._graph.graph import Key


class _ExchangeLayer(MaterializedLayer):  # type: ignore[misc]
    """A layer that works with Dask's `clone` and `bind`. Its base class renames dependencies only in tuple tasks."""

    def clone(self, keys: set[Key], seed: Hashable, bind_to: Key = None) -> tuple[Layer, bool]:
        """Returns a copy in which the `keys` are renamed, and whether any of its tasks now waits for `bind_to`."""
        tasks = {}
        is_bound = False
        for key, task in self.items():
            if key not in keys:
                tasks[key] = task
                continue
            renamed = {
                dependency: clone_key(dependency, seed) for dependency in task.dependencies if dependency in keys
            }
            new_key = clone_key(key, seed)
            new_task = task.substitute(renamed, key=new_key)
            # Only the leaves of the cloned graph have to wait. The other tasks depend on them.
            if bind_to is not None and not renamed:
                new_task = Task(new_key, chunks.bind, new_task, TaskRef(bind_to))
                is_bound = True
            tasks[new_key] = new_task
        return _ExchangeLayer(tasks), is_bound


def add_layer(source: DaskCollection, name: str, tasks: dict[Key, Task]) -> HighLevelGraph:
    """Returns the graph of `source` with one more layer, which has the current annotations."""
    layer = _ExchangeLayer(tasks)
    if layer.annotations:
        annotations = {}
        for option, value in layer.annotations.items():
            annotations[option] = functools.partial(_annotate, value) if callable(value) else value
        layer.annotations = annotations
    return HighLevelGraph.from_collections(name, layer, dependencies=[source])


def _annotate(annotation: Callable[[Key], Any], key: Key) -> Any:
    """Calls a user's annotation function with a key that is a tuple, as all keys of Dask's own layer would be."""
    if isinstance(key, str):
        # This is the task that collects the writes.
        key = (key, 0)
    return annotation(key)


# The pickle of a published collection names these two, and clients of earlier releases know them by this module name.
# See `_stored/pickle_names.py`.
_ExchangeLayer.__module__ = "starling._dask_hooks.exchanges.layers"
_annotate.__module__ = _ExchangeLayer.__module__
