"""Joins the tasks that cut the halos of a block for `map_overlap` into one task, on a local cluster.

A *halo* is a thin edge or corner of a block, which a neighboring block needs. Dask has a task for each: up to 8 for a
block of two dimensions, and 26 for one of three. The joined task returns a tuple of them all, from which each neighbor
selects its own. That is cheap on one machine, since the tuple is either small, or is mapped without a copy.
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
from starling._graph.target import TargetCluster

_HALOS_MIN: Final = 3
"""The fewest halos of a block that are joined. Joining two would save only one task."""
_DEPTH_MAX: Final = 32
"""The most items that a halo may be deep. Joined halos are freed only together, so they must be thin."""


def join_halos(graph: TaskGraph, target: TargetCluster) -> None:
    """Replaces `graph.nodes` with nodes in which one task cuts all halos of a block."""
    if not target.is_local:
        note_decline("the cluster is not a local one")
        return
    if graph.saver.observes_tasks:
        note_decline(OBSERVED_BY_JOURNAL)
        return
    halos_by_block = _find_halos(graph)
    if not halos_by_block:
        return
    fusible = {key for key in fusible_keys(graph, target) if not graph.nodes[key].block_fusion}
    removable = fusible.difference(graph.outputs, graph.retained, graph.checkpoints, graph.splits)
    dependents = dependents_of(graph.nodes)
    nodes = dict(graph.nodes)
    facts = StepFacts(graph)
    all_halos = set().union(*halos_by_block)
    selections_by_reader: dict[Key, list[Task]] = defaultdict(list)
    for candidates in halos_by_block:
        halos = [key for key in candidates if key in removable and _can_take_tuple(dependents[key], fusible, all_halos)]
        if len(halos) < _HALOS_MIN:
            note_decline("the halos of a block or their readers must stay separate tasks", candidates[0])
            continue
        # All halos have the same function, so checking the first two is enough.
        if not facts.may_join(halos[:1], halos[1], Join.BRANCHES):
            continue
        layer, *index = halos[0]
        joined_key = (f"halos-{layer}", *index)
        halo_tasks = map(nodes.pop, halos)
        nodes[joined_key] = Task(joined_key, tuple, List(*halo_tasks))
        for position, halo in enumerate(halos):
            for reader in dependents[halo]:
                selections_by_reader[reader].append(Task(halo, operator.getitem, TaskRef(joined_key), position))
    for reader, selections in selections_by_reader.items():
        nodes[reader] = Task.fuse(*selections, expand_node(nodes[reader]), key=reader)
    graph.nodes = nodes


def _can_take_tuple(readers: list[Key], fusible: Collection[Key], halos: Collection[Key]) -> bool:
    """True if each reader of a halo can be fused with a task that selects the halo from the tuple."""
    return all(reader in fusible and reader not in halos for reader in readers)


def _find_halos(graph: TaskGraph) -> list[list[Key]]:
    """Returns a list of keys for each block from which one layer cuts enough halos."""
    halos_by_block: dict[Hashable, list[Key]] = defaultdict(list)
    for key, node in graph.nodes.items():
        is_getitem = type(node) is Task and node.func is operator.getitem
        if is_getitem and type(key) is tuple and _cuts_halo(node):
            (block,) = map(graph.resolve, node.dependencies)
            if block not in graph.splits:
                layer = key[0]
                halos_by_block[layer, block].append(key)
    return [keys for keys in halos_by_block.values() if len(keys) >= _HALOS_MIN]


def _cuts_halo(getitem: Task) -> bool:
    """True if the task takes a thin edge of its input on some axes, and everything on the others."""
    if len(getitem.args) != 2:
        return False
    block, index = getitem.args
    if type(block) not in (TaskRef, Alias) or type(index) is not tuple:
        return False
    if not all(type(item) is slice for item in index):
        return False
    edges = [item for item in index if item != slice(None)]
    return bool(edges) and all(map(_is_thin_edge, edges))


def _is_thin_edge(edge: slice) -> bool:
    """True for `[-depth:]` and `[:depth]` with a small depth."""
    if edge.stop is None:
        return edge.start in range(-_DEPTH_MAX, 0)
    return not edge.start and edge.stop in range(1, _DEPTH_MAX + 1)
