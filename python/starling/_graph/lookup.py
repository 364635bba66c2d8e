"""Matches the keys of a graph to tasks that already exist on the cluster."""

from __future__ import annotations

import itertools

from starling._core.keys import has_token
from starling._core.session import Session
from starling._dask_compat.graphs import dependents_of, reachable
from starling._graph.graph import Key, TaskGraph, layer_of
from starling._graph.target import TargetCluster


def look_up_futures(graph: TaskGraph, target: TargetCluster) -> None:
    """Reuses the tasks of live futures, unless their keys are ambiguous or their results are lost."""
    session = target.session
    found = session.find_all(graph.nodes)
    if found or graph.keeps_futures:
        graph.ambiguous |= set(graph.nodes) if graph.has_named_layer else _ambiguous_keys(graph, session)
    graph.existing = session.usable({key: task for key, task in found.items() if key not in graph.ambiguous})
    graph.existing |= graph.earlier


def bind_inputs(graph: TaskGraph, target: TargetCluster) -> None:
    """Finds the future of each key that the graph needs but does not define. Raises `KeyError` if one has none."""
    for key in itertools.filterfalse(graph.nodes.__contains__, graph.order):
        if key not in graph.existing:
            if (task := target.session.find(key)) is None:
                raise KeyError(f"the graph has no task {key!r}, and no future has this key")
            graph.existing[key] = task


def _ambiguous_keys(graph: TaskGraph, session: Session) -> set[Key]:
    """The keys without a token, and all their dependents: Dask derives a token from the keys of a task's inputs."""
    keys = graph.nodes.keys() | {name for node in graph.nodes.values() for name in node.dependencies}
    plain_layers = {layer for layer in set(map(layer_of, keys)) if not has_token(layer)}
    ambiguous = {key for key in keys if layer_of(key) in plain_layers and not has_token(key)} if plain_layers else set()
    ambiguous.update(key for key, task in session.find_all(keys).items() if task.is_named)
    return reachable(ambiguous, dependents_of(graph.nodes)) if ambiguous else ambiguous
