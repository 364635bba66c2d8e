"""Finds the tasks that the same futures need.

Tasks that run as one fail, wait and are cancelled together. That is invisible only if each future that needs one of
them needs all of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from starling._graph.graph import Key


def number_outcomes(inputs: Mapping[Key, Sequence[Key]], futures: Collection[Key]) -> dict[Key, int]:
    """Gives two tasks the same number only if the same futures need them. `inputs` has each task after its inputs.

    The sets of futures themselves would take quadratic space, since each persisted block is one. So a number stands for
    a task's own future, or for the set of its dependents' numbers.
    """
    numbers: dict[Key, int] = {}
    unions: dict[frozenset[int], int] = {}
    numbers_of_dependents: dict[Key, set[int]] = defaultdict(set)
    for unused_number, key in enumerate(reversed(list(inputs))):
        needed_by = numbers_of_dependents.pop(key, set())
        if key in futures or not needed_by:
            number = unused_number
        elif len(needed_by) == 1:
            (number,) = needed_by
        else:
            number = unions.setdefault(frozenset(needed_by), unused_number)
        numbers[key] = number
        for source in inputs[key]:
            numbers_of_dependents[source].add(number)
    return numbers


def find_borders(inputs: Mapping[Key, Sequence[Key]], outcomes: Mapping[Key, int]) -> set[Key]:
    """The tasks that have a dependent with another number. They join no dependent."""
    borders: set[Key] = set()
    for key, number in outcomes.items():
        borders.update(source for source in inputs[key] if outcomes.get(source) != number)
    return borders
