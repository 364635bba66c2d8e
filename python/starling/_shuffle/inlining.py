"""Runs shuffle reads inside the task that consumes them, so that their results are never moved or spilled."""

from __future__ import annotations

import operator
from collections import Counter
from typing import Any, Final

from starling._dask_compat.exchange import bundle_of, writes_of
from starling._dask_compat.graphs import Alias, Task
from starling._dask_compat.joins import Join
from starling._dask_compat.lazy_tasks import expand_with_key
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Item, Key, TaskGraph
from starling._graph.splitting import selection_of
from starling._graph.step_facts import StepFacts
from starling._graph.target import Target

_INPUTS_MAX: Final = 8
"""A task with more inputs collects many blocks, and should not delay a read."""


def inline_reads(graph: TaskGraph, target: Target) -> None:
    """Replaces a consumer and the reads that only it needs by one task, if they all take the same part."""
    nodes = graph.nodes
    parts = _parts_of_bundles(graph)
    if not parts and not graph.retained:
        return
    parts |= {key: key for key, node in nodes.items() if selection_of(node) is not None}
    fusible = fusible_keys(graph, target) - parts.keys()
    reads = {key for key in fusible if key not in graph.outputs and _is_read(nodes[key], parts)}
    uses = Counter(name for node in nodes.values() for name in node.dependencies) if reads else Counter()
    result = dict(nodes)
    facts = StepFacts(graph)
    for key in fusible - reads if reads else ():
        if len(nodes[key].dependencies) > _INPUTS_MAX:
            continue
        steps: list[Key] = []
        for name in nodes[key].dependencies:
            chain = [name]
            while isinstance(node := nodes.get(chain[-1]), Alias) and node.target not in chain:
                chain.append(node.target)
            if chain[-1] in reads and all(uses[step] == 1 for step in chain):
                steps += chain
        inputs = {graph.resolve(name) for step in (*steps, key) for name in nodes[step].dependencies} if steps else ()
        taken_parts = {parts[name] for name in inputs if name in parts}
        if len(taken_parts) != 1 or not all(nodes[step].key == step for step in (*steps, key)):
            continue
        # Dask may have fused a read with any function after it. All have the same part, and so one partition.
        if facts.may_join(reads.intersection(steps), key, Join.CHAIN):
            tasks = *map(result.pop, steps), nodes[key]
            result[key] = Task.fuse(*map(expand_with_key, tasks), key=key)
    graph.nodes = result


def _parts_of_bundles(graph: TaskGraph) -> dict[Key, Any]:
    """A value for each bundle, which is equal for those that have the same part number and count."""
    bundles = {key: bundle for key, node in graph.nodes.items() if (bundle := bundle_of(node)) is not None}
    numbers: dict[Key, set[Item]] = {}
    for exchange, number in bundles.values():
        numbers.setdefault(exchange, set()).add(number)
    for exchange in numbers if graph.retained else ():
        writes = writes_of(graph.nodes.get(exchange))
        numbers[exchange].update(graph.retained.get(writes[0]) or () if writes else ())
    kinds: dict[frozenset[Item], int] = {}
    kind_of = {exchange: kinds.setdefault(frozenset(needed), len(kinds)) for exchange, needed in numbers.items()}
    return {key: (kind_of[exchange], number) for key, (exchange, number) in bundles.items()}


def _is_read(node: Any, parts: dict[Key, Any]) -> bool:
    """True if the task takes a bundle, or one side of a target that was read for several exchanges."""
    if parts.keys().isdisjoint(node.dependencies):
        return False
    is_side = type(getattr(node, "func", None)) is operator.itemgetter
    return any(name in parts and (is_side or parts[name] != name) for name in node.dependencies)
