"""Finds the exchanges of a graph, and splits the outputs of their shuffle writes into one part for each bundle.

An exchange is identified by the key of the task that collects its writes. See `_dask_compat/exchange.py`.
"""

from __future__ import annotations

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.graphs import Alias
from starling._graph.graph import Exchange, Item, Key, TaskGraph
from starling._graph.splitting import is_splittable
from starling._graph.target import TargetCluster


def find_exchanges(graph: TaskGraph, target: TargetCluster) -> None:
    """Sets `graph.exchanges`, and adds their writes to `graph.splits`.

    If the whole output of a write is needed too, its exchange is left out, and runs as ordinary tasks.
    """
    writes_by_exchange = _find_writes(graph)
    if not writes_by_exchange:
        return
    needed_bundles: dict[Key, set[int]] = {exchange: set() for exchange in writes_by_exchange}
    needed_whole = graph.outputs | graph.actors
    seen_writes: set[Key] = set()
    for key, node in graph.nodes.items():
        if key in writes_by_exchange:
            # A write of two exchanges cannot be split for both.
            needed_whole |= seen_writes.intersection(writes_by_exchange[key])
            seen_writes.update(writes_by_exchange[key])
            continue
        bundle = bundle_of(node)
        if bundle is not None:
            exchange, bundle_number = bundle
            if exchange in writes_by_exchange:
                needed_bundles[exchange].add(bundle_number)
                continue
        if not isinstance(node, Alias):
            needed_whole.update(map(graph.resolve, node.dependencies))
    _share_needed_bundles(graph, needed_bundles)

    for exchange, writes in writes_by_exchange.items():
        earlier_parts = graph.retained.get(writes[0]) if writes else None
        if earlier_parts is not None:
            # An earlier stage has submitted the writes, and so has fixed their part numbers.
            graph.exchanges[exchange] = Exchange(writes, earlier_parts)
        elif exchange not in needed_whole and _can_split_all(graph, writes, needed_whole):
            bundle_numbers = sorted(needed_bundles[exchange])
            parts: dict[Item, int] = {number: part for part, number in enumerate(bundle_numbers)}
            graph.exchanges[exchange] = Exchange(writes, parts)
            graph.splits.update(dict.fromkeys(writes, parts))


def _find_writes(graph: TaskGraph) -> dict[Key, list[Key]]:
    """Returns the keys of each exchange's writes, with aliases resolved."""
    writes_by_exchange = {}
    for key, node in graph.nodes.items():
        writes = writes_of(node)
        if writes is not None:
            writes_by_exchange[key] = list(map(graph.resolve, writes))
    return writes_by_exchange


def _can_split_all(graph: TaskGraph, writes: list[Key], needed_whole: set[Key]) -> bool:
    return all(write not in needed_whole and is_splittable(graph.nodes.get(write)) for write in writes)


def _share_needed_bundles(graph: TaskGraph, needed_bundles: dict[Key, set[int]]) -> None:
    """Gives exchanges that have a read in common the union of their needed bundles.

    A task gets the same part number of all its inputs, so these exchanges must number their parts alike.
    """
    if len(needed_bundles) < 2:
        return
    exchange_by_bundle_key = {}
    for key, node in graph.nodes.items():
        bundle = bundle_of(node)
        if bundle is not None:
            exchange, _ = bundle
            if exchange in needed_bundles:
                exchange_by_bundle_key[key] = exchange

    # This is a union-find. Linked exchanges share one list, whose first member has the union of their bundles.
    linked = {exchange: [exchange] for exchange in needed_bundles}
    for node in graph.nodes.values():
        exchanges = [exchange_by_bundle_key[key] for key in node.dependencies if key in exchange_by_bundle_key]
        for other in exchanges[1:]:
            smaller, larger = sorted((linked[exchanges[0]], linked[other]), key=len)
            if smaller is not larger:
                needed_bundles[larger[0]] |= needed_bundles[smaller[0]]
                larger += smaller
                linked.update(dict.fromkeys(smaller, larger))
    for exchange, members in linked.items():
        needed_bundles[exchange] = needed_bundles[members[0]]
