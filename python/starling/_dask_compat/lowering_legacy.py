"""Lowers collections with Dask 2025.1 to 2025.3, where each collection has a graph."""

from __future__ import annotations

import uuid
from typing import Any

from dask._task_spec import List, Task, TaskRef
from dask.base import collections_to_dsk
from dask.core import flatten
from dask.delayed import Delayed

from starling._dask_compat.lowered import Laziness, Lowered, lower_graph
from starling._dask_compat.private_members import frame_class


def lower_expression(expression: Any, keys: Any, has_retries: bool, laziness: Laziness) -> Lowered:
    return lower_graph(expression.__dask_graph__(), keys)


def lower_collections(
    collections: list[Any], optimize_graph: bool, finalize: bool, has_retries: bool, laziness: Laziness
) -> tuple[Lowered, list[Any]]:
    frame = frame_class()
    graphs = [each.__dask_graph__() for each in collections if not isinstance(each, frame)]
    layer_names = [name for graph in graphs for name in getattr(graph, "layers", ())]
    if optimize_graph:
        # Each frame is optimized separately, so fusing several would duplicate their shared operations.
        fuse = len(collections) - len(graphs) == 1
        collections = [each.optimize(fuse=fuse) if isinstance(each, frame) else each for each in collections]
    lowered = lower_graph(collections_to_dsk(collections, optimize_graph), None)
    graph, keys = dict(lowered.graph), []
    for collection in collections:
        if finalize and not isinstance(collection, Delayed):
            function, arguments = collection.__dask_postcompute__()
            key = f"finalize-{uuid.uuid4().hex}"
            graph[key] = Task(key, function, _refer_to(collection.__dask_keys__()), *arguments)
            keys.append([key])
        else:
            keys.append(list(flatten(collection.__dask_keys__())))
    return Lowered(graph, keys, lowered.annotations, layer_names), collections


def _refer_to(keys: Any) -> Any:
    return List(*map(_refer_to, keys)) if isinstance(keys, list) else TaskRef(keys)
