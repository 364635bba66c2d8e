"""Finds the exchanges of a graph, and splits the outputs of their shuffle writes into one part for each bundle."""

from __future__ import annotations

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.graphs import Alias
from starling._graph.graph import Exchange, Item, Key, TaskGraph
from starling._graph.splitting import is_splittable
from starling._graph.target import Target


def find_exchanges(graph: TaskGraph, target: Target) -> None:
    """Sets `graph.exchanges`. One whose writes are also needed as a whole runs as ordinary tasks."""
    candidates = {key: writes for key, node in graph.nodes.items() if (writes := writes_of(node)) is not None}
    if not candidates:
        return
    numbers: dict[Key, set[int]] = {key: set() for key in candidates}
    needed_whole = graph.outputs | graph.actors
    collected: set[Key] = set()
    for key, node in graph.nodes.items():
        if key in candidates:
            candidates[key] = list(map(graph.resolve, candidates[key]))
            needed_whole |= collected.intersection(candidates[key])
            collected.update(candidates[key])
        elif (bundle := bundle_of(node)) is not None and bundle[0] in candidates:
            numbers[bundle[0]].add(bundle[1])
        elif not isinstance(node, Alias):
            needed_whole.update(map(graph.resolve, node.dependencies))
    _share_numbers(graph, numbers)
    for key, writes in candidates.items():
        if writes and (retained := graph.retained.get(writes[0])) is not None:
            graph.exchanges[key] = Exchange(writes, retained)
            continue
        if key in needed_whole or not all(
            it not in needed_whole and is_splittable(graph.nodes.get(it)) for it in writes
        ):
            continue
        parts: dict[Item, int] = {number: part for part, number in enumerate(sorted(numbers[key]))}
        graph.exchanges[key] = Exchange(writes, parts)
        graph.splits.update(dict.fromkeys(writes, parts))


def _share_numbers(graph: TaskGraph, numbers: dict[Key, set[int]]) -> None:
    """Gives the same bundles to exchanges that have a read in common, since a task gets the same part of all inputs."""
    if len(numbers) < 2:
        return
    bundles = {key: it[0] for key, node in graph.nodes.items() if (it := bundle_of(node)) and it[0] in numbers}
    linked = {key: [key] for key in numbers}
    for node in graph.nodes.values():
        exchanges = [bundles[name] for name in node.dependencies if name in bundles]
        for other in exchanges[1:]:
            smaller, larger = sorted((linked[exchanges[0]], linked[other]), key=len)
            if smaller is not larger:
                numbers[larger[0]] |= numbers[smaller[0]]
                larger += smaller
                linked.update(dict.fromkeys(smaller, larger))
    numbers.update({key: numbers[members[0]] for key, members in linked.items()})
