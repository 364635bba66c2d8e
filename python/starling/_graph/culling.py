"""Removes the tasks that a computation does not need."""

from __future__ import annotations

from typing import Any

from dask.base import is_dask_collection
from dask.core import flatten

from starling._dask_compat.graphs import GraphNode
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster


def cull_tasks(graph: TaskGraph, target: TargetCluster) -> None:
    """Removes the tasks that are unneeded or already on the cluster, and sets `graph.outputs` and `graph.actors`."""
    actors = graph.options.get("actors")
    # The option may name tasks that are culled.
    graph.actors = set() if actors is None or isinstance(actors, bool) else _named_actors(graph, actors)
    graph.nodes = needed_nodes(graph)
    graph.outputs = set(map(graph.resolve, graph.wanted))
    if actors is True:
        graph.actors = set(graph.outputs)


def needed_nodes(graph: TaskGraph) -> dict[Key, GraphNode]:
    nodes, existing, stack = graph.nodes, graph.existing, list(graph.wanted)
    needed: dict[Key, GraphNode] = {}
    while stack:
        key = stack.pop()
        if key not in needed and not (existing and key in existing) and (node := nodes.get(key)) is not None:
            needed[key] = node
            stack += node.dependencies
    return needed


def _named_actors(graph: TaskGraph, actors: object) -> set[Key]:
    """The tasks of the keys and collections in the option `actors`."""
    items: Any = actors if isinstance(actors, (list, tuple, set)) else [actors]
    keys = set(flatten([each.__dask_keys__() if is_dask_collection(each) else each for each in items]))
    if missing := keys - graph.nodes.keys():
        raise KeyError(f"the graph has no task {missing.pop()!r} for an actor: pass optimize_graph=False")
    return set(map(graph.resolve, keys))
