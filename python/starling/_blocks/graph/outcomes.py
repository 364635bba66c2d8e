"""Finds the tasks that are needed by exactly the same futures, since only such tasks may be fused.

Fused tasks fail, wait and are cancelled together. The user cannot notice that as long as each future that needs one of
the tasks needs all of them. Here `b` may be fused with `c`, but `a` must stay separate, or a failure of `b` would also
fail the second future::

    a -+-> b -> c (first future)
       +-> d      (second future)
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

_NOT_NEEDED: Final = -1


def number_outcomes(sources: Sequence[Sequence[int]], order: Sequence[int], futures: Collection[int]) -> list[int]:
    """Numbers the tasks, so that two have the same number only if the same futures need them.

    `order` is a topological order of the tasks. Storing the set of futures for each task would take quadratic space,
    since each persisted block is a future. So a number stands for a task's own future, or for the set of its
    dependents' numbers.
    """
    numbers = [_NOT_NEEDED] * len(sources)
    unions: dict[frozenset[int], int] = {}
    # The numbers of a task's dependents, stored only if they differ.
    needed_by: dict[int, set[int]] = {}
    for task in reversed(order):
        if task in futures or numbers[task] == _NOT_NEEDED:
            numbers[task] = task
        elif task in needed_by:
            numbers[task] = unions.setdefault(frozenset(needed_by.pop(task)), task)
        number = numbers[task]
        for source in sources[task]:
            if numbers[source] == _NOT_NEEDED:
                numbers[source] = number
            elif numbers[source] != number:
                needed_by.setdefault(source, {numbers[source]}).add(number)
    return numbers
