"""The order in which the tasks of a region run."""

from __future__ import annotations

from collections.abc import Sequence


def order_region(sources: Sequence[Sequence[int]], outputs: Sequence[int]) -> list[int]:
    """An order in which few blocks are alive at a time: depth first, and each task as soon as it is ready. `sources`
    has the distinct inputs of each task that are in the region too."""
    dependents: list[list[int]] = [[] for _ in sources]
    for task, own in enumerate(sources):
        for source in own:
            dependents[source].append(task)
    missing_counts = [len(own) for own in sources]
    order: dict[int, None] = {}
    stack = list(reversed(outputs))
    while stack:
        task = stack[-1]
        if task in order:
            stack.pop()
        elif missing_counts[task]:
            stack += [source for source in reversed(sources[task]) if source not in order]
        else:
            order[stack.pop()] = None
            for dependent in dependents[task]:
                missing_counts[dependent] -= 1
                if not missing_counts[dependent]:
                    # It runs next, so that it may free this block.
                    stack.append(dependent)
    return list(order)
