"""Finds the tasks that the same futures need.

Tasks that run as one fail, wait and are cancelled together. That is invisible only if each future that needs one of
them needs all of them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

_NOT_NEEDED: Final = -1


def number_outcomes(sources: Sequence[Sequence[int]], order: Sequence[int], futures: Collection[int]) -> list[int]:
    """Gives two tasks the same number only if the same futures need them. `order` has each task after its sources.

    The sets of futures themselves would take quadratic space, since each persisted block is one. So a number stands for
    a task's own future, or for the set of its dependents' numbers.
    """
    numbers = [_NOT_NEEDED] * len(sources)
    unions: dict[frozenset[int], int] = {}
    # Only for the tasks whose dependents have several numbers.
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
