"""The orders in which tasks are grouped into regions, and in which they run there."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from starling._graph.graph import Key


def order_by_depth(inputs: Mapping[Key, list[Key]]) -> dict[Key, list[Key]]:
    """Sorts the tasks by their longest path from a root. Those on a cycle, or behind one, are left out."""
    dependents = _find_dependents(list(inputs), inputs)
    waiting = {key: len(own) for key, own in inputs.items()}
    order = [key for key, count in waiting.items() if not count]
    for source in order:
        for key in dependents[source]:
            waiting[key] -= 1
            if not waiting[key]:
                order.append(key)
    return {key: inputs[key] for key in order}


def order_region(keys: Sequence[Key], inputs: Mapping[Key, list[Key]], outputs: Sequence[Key]) -> list[Key]:
    """An order in which few blocks are alive at a time: depth first, and each task as soon as it is ready."""
    dependents = _find_dependents(keys, inputs)
    order: dict[Key, None] = {}
    missing_counts = {key: sum(source in dependents for source in inputs[key]) for key in keys}

    def missing(key: Key) -> list[Key]:
        return [source for source in reversed(inputs[key]) if source in dependents and source not in order]

    stack = list(reversed(outputs))
    while stack:
        if (key := stack[-1]) in order:
            stack.pop()
        elif needed := missing(key):
            stack += needed
        else:
            order[stack.pop()] = None
            for dependent in dependents[key]:
                missing_counts[dependent] -= 1
                if not missing_counts[dependent]:
                    stack.append(dependent)
    return list(order)


def _find_dependents(keys: Sequence[Key], inputs: Mapping[Key, list[Key]]) -> dict[Key, list[Key]]:
    dependents: dict[Key, list[Key]] = {key: [] for key in keys}
    for key in keys:
        for source in inputs[key]:
            if source in dependents:
                dependents[source].append(key)
    return dependents
