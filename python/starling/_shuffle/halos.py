"""On one machine, one task cuts all the halos of a block for `map_overlap`, where Dask has up to 8, or 26 in a volume.

Each neighbor takes the tuple of them all, which is small, or else mapped without a copy.
"""

from __future__ import annotations

import operator
from collections import defaultdict
from collections.abc import Collection, Hashable
from typing import Final

from starling._dask_compat.graphs import Alias, List, Task, TaskRef, dependents_of
from starling._dask_compat.joins import Join
from starling._dask_compat.lazy_tasks import expand_node
from starling._declines import OBSERVED_BY_JOURNAL, note_decline
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Key, TaskGraph
from starling._graph.step_facts import StepFacts
from starling._graph.target import Target

_HALOS_MIN: Final = 3
_DEPTH_MAX: Final = 32
"""The halos of a block are freed together, so they must be thin."""


def join_halos(graph: TaskGraph, target: Target) -> None:
    """Replaces `graph.nodes`."""
    if not target.is_local or graph.saver.observes_tasks:
        note_decline(OBSERVED_BY_JOURNAL if target.is_local else "the cluster is not a local one")
        return
    groups = _find_halos(graph)
    if not groups:
        return
    fusible = {key for key in fusible_keys(graph, target) if not graph.nodes[key].block_fusion}
    movable = fusible.difference(graph.outputs, graph.retained, graph.checkpoints, graph.splits)
    dependents = dependents_of(graph.nodes)
    nodes = dict(graph.nodes)
    facts = StepFacts(graph)
    all_halos = set().union(*groups)
    selections: dict[Key, list[Task]] = defaultdict(list)
    for group in groups:
        halos = [key for key in group if key in movable and _can_take_tuple(dependents[key], fusible, all_halos)]
        if len(halos) < _HALOS_MIN:
            note_decline("the halos of a block or their readers must stay separate tasks", group[0])
            continue
        # All have the same function, so the first two stand for them.
        if not facts.may_join(halos[:1], halos[1], Join.BRANCHES):
            continue
        layer, *index = halos[0]
        joined = (f"halos-{layer}", *index)
        nodes[joined] = Task(joined, tuple, List(*map(nodes.pop, halos)))
        for number, key in enumerate(halos):
            for reader in dependents[key]:
                selections[reader].append(Task(key, operator.getitem, TaskRef(joined), number))
    for reader, own in selections.items():
        node = nodes[reader]
        nodes[reader] = Task.fuse(*own, expand_node(node), key=reader)
    graph.nodes = nodes


def _can_take_tuple(readers: list[Key], fusible: Collection[Key], halos: Collection[Key]) -> bool:
    return all(reader in fusible and reader not in halos for reader in readers)


def _find_halos(graph: TaskGraph) -> list[list[Key]]:
    """Those of each block that has several in one layer."""
    groups: dict[Hashable, list[Key]] = defaultdict(list)
    for key, node in graph.nodes.items():
        if type(node) is Task and node.func is operator.getitem and type(key) is tuple and _is_halo(node):
            (source,) = map(graph.resolve, node.dependencies)
            if source not in graph.splits:
                groups[key[0], source].append(key)
    return [keys for keys in groups.values() if len(keys) >= _HALOS_MIN]


def _is_halo(node: Task) -> bool:
    if len(node.args) != 2 or type(node.args[0]) not in (TaskRef, Alias) or type(node.args[1]) is not tuple:
        return False
    if not all(type(item) is slice for item in node.args[1]):
        return False
    edges = [item for item in node.args[1] if item != slice(None)]
    return bool(edges) and all(map(_is_thin_edge, edges))


def _is_thin_edge(edge: slice) -> bool:
    if edge.stop is None:
        return edge.start in range(-_DEPTH_MAX, 0)
    return not edge.start and edge.stop in range(1, _DEPTH_MAX + 1)
