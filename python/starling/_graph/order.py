"""The order in which a graph's tasks are submitted, which is the one in which they run. The core chooses it."""

from __future__ import annotations

import array
from collections.abc import Collection
from typing import Any, Final

from starling._graph.graph import TaskGraph
from starling._graph.target import Target

_ORDERED_MIN: Final = 8
"""The number of tasks from which their order is worth a question."""


def order_tasks(graph: TaskGraph, target: Target) -> None:
    """Sorts the needed keys topologically, so that few outputs exist at a time. Raises `RuntimeError` for a cycle."""
    numbers: dict[Any, int] = {}
    ends, inputs = array.array("I"), array.array("I")
    seen: set[Any] = set()
    for first in graph.wanted:
        stack: list[tuple[Any, Collection[Any] | None]] = [(first, None)]
        while stack:
            key, taken = stack.pop()
            if taken is not None:
                try:
                    inputs.extend([numbers[name] for name in taken])
                except KeyError:
                    raise RuntimeError(f"the graph has a cycle through {key!r}: remove one of its inputs") from None
                ends.append(len(inputs))
                numbers[key] = len(numbers)
            elif key not in seen:
                seen.add(key)
                taken = () if (node := graph.nodes.get(key)) is None else node.dependencies
                stack.append((key, taken))
                stack += [(name, None) for name in taken if name not in seen]
    keys = list(numbers)
    is_worth_asking = len(keys) >= _ORDERED_MIN and inputs
    best = target.best_order(ends.tobytes(), inputs.tobytes()) if is_worth_asking else ()
    graph.order = [keys[number] for number in best] or keys
