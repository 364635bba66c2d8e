"""Finds the tasks that the same futures need, and the reads that nobody can count.

Tasks that run as one fail, wait and are cancelled together. That is invisible only if each future that needs one of
them needs all of them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from starling._blocks.graph.table import TaskTable
from starling._dask_compat.sources import Repeat, class_name, repeat_for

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


class RepeatableReads:
    """Examines each source once."""

    def __init__(self, table: TaskTable) -> None:
        self._table = table
        # Each entry keeps its source alive, so that the id stays its own.
        self._by_id: dict[int, tuple[bool, object]] = {}

    def are_repeatable(self, task: int) -> bool:
        """True if it is known to make no difference how often the task's reads run."""
        return all(map(self._is_repeatable, self._table.read_sources(task)))

    def _is_repeatable(self, source: object) -> bool:
        if id(source) not in self._by_id:
            is_safe = class_name(source) == "numpy.ndarray" or repeat_for(source) is not Repeat.NOTHING
            self._by_id[id(source)] = is_safe, source
        return self._by_id[id(source)][0]
