"""Orders the tasks inside a region, so that its program holds few blocks in memory at a time.

A region runs sequentially, and a block is freed by its last use. So a task runs as soon as its inputs are ready. If
`sum` and `max` both use the blocks `a` and `b`::

    layer by layer:  a, b, sum(a), sum(b), max(a), max(b)      holds both blocks
    this order:      a, max(a), sum(a), b, max(b), sum(b)      holds one block
"""

from __future__ import annotations

from collections.abc import Sequence


def order_region(sources: Sequence[Sequence[int]], outputs: Sequence[int]) -> list[int]:
    """Returns a depth-first order of a region's tasks, in which each task runs as soon as it is ready.

    `sources` has the distinct inputs of each task that are in the region too.
    """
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
                    # The dependent runs next, since it may be the last use of this block.
                    stack.append(dependent)
    return list(order)
