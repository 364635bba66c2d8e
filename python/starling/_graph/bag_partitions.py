"""Marks the partitions of bags that go only to other tasks, for `_protocol/fresh_lists.py`."""

from __future__ import annotations

from starling._dask_compat.fused_tasks import last_step
from starling._dask_compat.graphs import GraphNode, Task
from starling._declines import OBSERVED_BY_JOURNAL, note_decline
from starling._graph.graph import Key, TaskGraph
from starling._graph.splitting import selection_of
from starling._graph.target import TargetCluster
from starling._protocol.fresh_lists import mark_intermediate


def mark_partitions(graph: TaskGraph, target: TargetCluster) -> None:
    """Wraps the last step of each task that may give such a partition."""
    if graph.saver.observes_tasks:
        note_decline(OBSERVED_BY_JOURNAL)
        return
    layers = _layers_of_partitions(graph)
    if not layers:
        return
    skipped: set[Key] = {*graph.outputs, *graph.splits, *graph.checkpoints, *graph.actors}
    for steps in graph.groups.values():
        skipped.update(steps[:-1])
    marked = {}
    for key, node in graph.nodes.items():
        if _is_block(key, node) and key[0] in layers and key not in skipped and selection_of(node) is None:
            marked[key] = Task(node.key, mark_intermediate, node)
    if marked:
        graph.nodes = {**graph.nodes, **marked}


def _is_block(key: Key, node: GraphNode) -> bool:
    return type(node) is Task and type(key) is tuple and len(key) == 2


def _layers_of_partitions(graph: TaskGraph) -> set[object]:
    """None unless the graph has a bag. Any function may make a partition, so only reductions are ruled out."""
    examples = {key[0]: node for key, node in graph.nodes.items() if _is_block(key, node)}
    layers = set()
    has_bag = False
    for layer, node in examples.items():
        function = getattr(last_step(node), "func", None)
        module = str(getattr(function, "__module__", None))
        name = str(getattr(function, "__name__", None))
        has_bag = has_bag or function is list or module.startswith(("dask.bag.", "toolz.iter", "cytoolz.iter"))
        if not name.startswith("empty_safe_") and not module.startswith("starling._dask_compat."):
            layers.add(layer)
    return layers if has_bag else set()
