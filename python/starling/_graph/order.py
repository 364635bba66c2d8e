"""Task ordering, like `dask.order`. Tasks run in the order of submission, which the Rust core computes."""

from __future__ import annotations

import array
from collections.abc import Collection
from typing import Any, Final

from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster

_ORDERED_MIN: Final = 8
"""The graph size from which ordering is worth an RPC."""


def order_tasks(graph: TaskGraph, target: TargetCluster) -> None:
    """Sorts the needed keys topologically, so that few outputs exist at a time. Raises `RuntimeError` for a cycle."""
    numbers: dict[Any, int] = {}
    ends, inputs = array.array("I"), array.array("I")
    seen: set[Any] = set()
    # An iterative depth-first search. Each key is popped twice: to push its dependencies, and then to be numbered.
    stack: list[tuple[Key, Collection[Key] | None]] = [(key, None) for key in reversed(list(graph.wanted))]
    while stack:
        key, dependencies = stack.pop()
        if dependencies is None:
            if key in seen:
                continue
            seen.add(key)
            dependencies = () if (node := graph.nodes.get(key)) is None else node.dependencies
            if dependencies:
                stack.append((key, dependencies))
                stack += [(name, None) for name in dependencies if name not in seen]
                continue
        try:
            inputs.extend(map(numbers.__getitem__, dependencies))
        except KeyError:
            raise RuntimeError(f"the graph has a cycle through {key!r}: remove one of its inputs") from None
        ends.append(len(inputs))
        numbers[key] = len(numbers)
    keys = list(numbers)
    is_worth_ordering = len(keys) >= _ORDERED_MIN and inputs
    best = target.best_order(ends.tobytes(), inputs.tobytes()) if is_worth_ordering else ()
    graph.order = [keys[number] for number in best] or keys
