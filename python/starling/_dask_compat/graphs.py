"""Dask's tasks, and the lowering of collections to them, with every supported release.

Importing this module imports Dask, and raises `VersionMismatch` if that is not supported.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Mapping
from typing import Any

from starling._dask_compat import releases
from starling._dask_compat.private_members import frame_class
from starling.errors import VersionMismatch

if _problem := releases.why_unsupported():
    raise VersionMismatch(_problem)

from dask._task_spec import Alias, DataNode, GraphNode, List, Task, TaskRef

from starling._dask_compat.lazy_tasks import TASK_CLASSES
from starling._dask_compat.lowered import INLINE_BYTES_MAX, Graph, Laziness, Lowered, lower_graph, map_keys

if releases.schedules_expressions():
    from starling._dask_compat import lowering
else:
    from starling._dask_compat import lowering_legacy as lowering  # type: ignore[no-redef]

__all__ = [
    "INLINE_BYTES_MAX",
    "TASK_CLASSES",
    "Alias",
    "DataNode",
    "Graph",
    "GraphNode",
    "List",
    "Lowered",
    "Task",
    "TaskRef",
    "accepts_rename",
    "dependents_of",
    "lower",
    "lower_collections",
    "map_keys",
    "reachable",
]


def lower(
    dsk: Any, keys: Any, has_retries: bool = False, laziness: Laziness = Laziness.LARGE_OR_FAST_BLOCKS
) -> Lowered:
    """The tasks of what Dask gives to a scheduler. The keys keep their nesting, but may change."""
    if isinstance(dsk, Mapping):
        return lower_graph(dsk, keys)
    return lowering.lower_expression(dsk, keys, has_retries, laziness)


def lower_collections(
    collections: list[Any],
    optimize_graph: bool,
    finalize: bool,
    has_retries: bool = False,
    laziness: Laziness = Laziness.LARGE_OR_FAST_BLOCKS,
) -> tuple[Lowered, list[Any]]:
    """One graph for all collections, with a flat list of keys for each: the key of its result if `finalize`, and
    otherwise those of its partitions. Also returns the collections that can be rebuilt from these partitions."""
    return lowering.lower_collections(collections, optimize_graph, finalize, has_retries, laziness)


def accepts_rename(collection: Any) -> bool:
    """True if the function of `__dask_postpersist__` can give the collection other names."""
    if isinstance(collection, frame_class()):
        # In Dask 2025.1 that function has `**kwargs`, but fails with any.
        return False
    rebuild, _ = collection.__dask_postpersist__()
    return bool({"rename", "kwargs"} & inspect.signature(rebuild).parameters.keys())


def dependents_of(nodes: Graph) -> dict[Any, list[Any]]:
    """The dependents of each key that has any."""
    dependents: dict[Any, list[Any]] = {}
    for key, node in nodes.items():
        for name in node.dependencies:
            dependents.setdefault(name, []).append(key)
    return dependents


def reachable(keys: Iterable[Any], edges: Mapping[Any, Iterable[Any]]) -> set[Any]:
    """The keys, and all that the edges lead to from them."""
    found, stack = set(), list(keys)
    while stack:
        if (key := stack.pop()) not in found:
            found.add(key)
            stack += edges.get(key, ())
    return found
