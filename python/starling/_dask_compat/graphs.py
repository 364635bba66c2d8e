"""Dask's tasks, and the lowering of collections to them, with every supported release.

Importing this module imports Dask, and raises `VersionMismatch` if that is not supported.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from starling._dask_compat import releases
from starling._dask_compat.private_members import frame_class
from starling.errors import VersionMismatch

if _problem := releases.why_unsupported():
    raise VersionMismatch(_problem)

from dask._task_spec import Alias, DataNode, GraphNode, Task, TaskRef, cull

from starling._dask_compat.lowered import Graph, Lowered, lower_graph, map_keys

if releases.schedules_expressions():
    from starling._dask_compat.lowering import lower_collections, lower_expression
else:
    from starling._dask_compat.lowering_legacy import lower_collections, lower_expression

__all__ = [
    "Alias",
    "DataNode",
    "Graph",
    "GraphNode",
    "Lowered",
    "Task",
    "TaskRef",
    "accepts_rename",
    "cull",
    "lower",
    "lower_collections",
    "map_keys",
]


def lower(dsk: Any, keys: Any) -> Lowered:
    """The tasks of what Dask gives to a scheduler. The keys keep their nesting, but may change."""
    return lower_graph(dsk, keys) if isinstance(dsk, Mapping) else lower_expression(dsk, keys)


def accepts_rename(collection: Any) -> bool:
    """True if the function of `__dask_postpersist__` can give the collection other names."""
    if isinstance(collection, frame_class()):
        # In Dask 2025.1 that function has `**kwargs`, but fails with any.
        return False
    rebuild, _ = collection.__dask_postpersist__()
    return bool({"rename", "kwargs"} & inspect.signature(rebuild).parameters.keys())
