"""Finds the tasks that call a writer which Starling knows. `_core/known_writes.py` says what follows for them."""

from __future__ import annotations

from collections.abc import Mapping

from starling._dask_compat.graphs import TASK_CLASSES, GraphNode, Task
from starling._dask_compat.known_functions import Access
from starling._dask_compat.task_access import AccessFinder
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster


def find_writes(graph: TaskGraph, target: TargetCluster) -> None:
    """Sets `graph.writes`."""
    graph.writes = writing_keys(graph.nodes)
    if graph.writes:
        graph.writes.update([key for key, steps in graph.groups.items() if not graph.writes.isdisjoint(steps)])


def writing_keys(nodes: Mapping[Key, GraphNode]) -> set[Key]:
    """One task stands for all that have its name and its function."""
    finder = AccessFinder()
    writes_by_kind: dict[tuple[object, object], bool] = {}
    keys = set()
    for key, node in nodes.items():
        name = key[0] if type(key) is tuple and key else str(key).partition("-")[0]
        kind = name, id(node.func) if type(node) is Task else type(node)
        if kind not in writes_by_kind:
            writes_by_kind[kind] = isinstance(node, TASK_CLASSES) and _writes(finder, node)
        if writes_by_kind[kind]:
            keys.add(key)
    return keys


def _writes(finder: AccessFinder, node: GraphNode) -> bool:
    """True if that cannot be told."""
    try:
        return finder.of_task(node) is Access.WRITES
    except Exception:
        return True
