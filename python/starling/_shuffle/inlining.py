"""Runs shuffle reads inside the task that consumes them, so that their results are never moved or spilled.

A task gets the same part number of all its inputs. So reads are fused only if they all take the same part, as the two
sides of a merge do.
"""

from __future__ import annotations

import itertools
import operator
from collections import Counter
from collections.abc import Hashable, Mapping
from typing import Final, TypeAlias

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.graphs import Alias, GraphNode, Task
from starling._dask_compat.joins import Join
from starling._dask_compat.lazy_tasks import expand_with_key
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Item, Key, TaskGraph
from starling._graph.splitting import selection_of
from starling._graph.step_facts import StepFacts
from starling._graph.target import TargetCluster

_PartIds: TypeAlias = dict[Key, Hashable]
"""An id for each key that stands for a part of other outputs. One task can take only parts with equal ids."""

_INPUTS_MAX: Final = 8
"""A task with more inputs collects many blocks. A read should not have to wait for them all."""


def inline_reads(graph: TaskGraph, target: TargetCluster) -> None:
    """Replaces a consumer and the reads that only it needs with one task, if they all take the same part."""
    nodes = graph.nodes
    part_ids = _identify_bundles(graph)
    if not part_ids and not graph.retained:
        return
    # A selection of one item may become a part too. Its id is its own key, so it equals no other.
    for key, node in nodes.items():
        if selection_of(node) is not None:
            part_ids[key] = key
    fusible = fusible_keys(graph, target) - part_ids.keys()
    reads = {key for key in fusible if key not in graph.outputs and _is_read(nodes[key], part_ids)}
    new_nodes = dict(nodes)
    if reads:
        dependent_counts = _count_dependents(nodes)
        facts = StepFacts(graph)
        for consumer in fusible - reads:
            if len(nodes[consumer].dependencies) > _INPUTS_MAX:
                continue
            steps = _find_exclusive_reads(nodes, consumer, reads, dependent_counts)
            if not steps or not _can_be_one_task(graph, [*steps, consumer], part_ids):
                continue
            # Dask may have fused a read with any function after it, so the rules for fusion apply. The reads count as
            # one chain: they all take the same part, and so belong to one partition.
            if facts.may_join(reads.intersection(steps), consumer, Join.CHAIN):
                tasks = [*map(new_nodes.pop, steps), nodes[consumer]]
                new_nodes[consumer] = Task.fuse(*map(expand_with_key, tasks), key=consumer)
    graph.nodes = new_nodes


def _identify_bundles(graph: TaskGraph) -> _PartIds:
    """Returns an id for each bundle. Two ids are equal if the bundles will get the same part number and part count."""
    bundles: dict[Key, tuple[Key, int]] = {}
    needed_numbers: dict[Key, set[Item]] = {}
    for key, node in graph.nodes.items():
        bundle = bundle_of(node)
        if bundle is not None:
            bundles[key] = bundle
            exchange, number = bundle
            needed_numbers.setdefault(exchange, set()).add(number)
    if graph.retained:
        # Writes that an earlier stage has submitted also have parts for bundles that this stage does not need.
        for exchange, numbers in needed_numbers.items():
            writes = writes_of(graph.nodes.get(exchange))
            if writes:
                numbers.update(graph.retained.get(writes[0]) or ())

    # Exchanges that need the same bundles number their parts alike.
    numberings: dict[frozenset[Item], int] = {}
    numbering_by_exchange = {}
    for exchange, numbers in needed_numbers.items():
        numbering_by_exchange[exchange] = numberings.setdefault(frozenset(numbers), len(numberings))
    return {key: (numbering_by_exchange[exchange], number) for key, (exchange, number) in bundles.items()}


def _is_read(node: GraphNode, part_ids: _PartIds) -> bool:
    """True if the task takes a bundle, or selects one side of a target that was read for several shuffles."""
    if part_ids.keys().isdisjoint(node.dependencies):
        return False
    # `frames.tasks.read_layer` selects a side with an `itemgetter`.
    if type(getattr(node, "func", None)) is operator.itemgetter:
        return True
    # Unlike a selection, a bundle has an id that differs from its key.
    return any(key in part_ids and part_ids[key] != key for key in node.dependencies)


def _count_dependents(nodes: Mapping[Key, GraphNode]) -> Counter[Key]:
    dependencies = (node.dependencies for node in nodes.values())
    return Counter(itertools.chain.from_iterable(dependencies))


def _find_exclusive_reads(
    nodes: Mapping[Key, GraphNode], consumer: Key, reads: set[Key], dependent_counts: Counter[Key]
) -> list[Key]:
    """Returns the reads that only this consumer needs, together with the aliases that lead to them."""
    steps: list[Key] = []
    for dependency in nodes[consumer].dependencies:
        chain = [dependency]
        node = nodes.get(dependency)
        while isinstance(node, Alias) and node.target not in chain:
            chain.append(node.target)
            node = nodes.get(node.target)
        if chain[-1] in reads and all(dependent_counts[key] == 1 for key in chain):
            steps += chain
    return steps


def _can_be_one_task(graph: TaskGraph, keys: list[Key], part_ids: _PartIds) -> bool:
    """True if these tasks take exactly one part between them, and `Task.fuse` can link them by their own keys."""
    taken_parts = set()
    for key in keys:
        for dependency in map(graph.resolve, graph.nodes[key].dependencies):
            if dependency in part_ids:
                taken_parts.add(part_ids[dependency])
    return len(taken_parts) == 1 and all(graph.nodes[key].key == key for key in keys)
