"""Decides how the results of a region with several results reach other tasks.

The results are the numbered *parts* of one task output, and all parts are freed together. A small result that lives
long would keep the large results in memory, so it gets a task that copies it out::

    [region] -+- part 0, a block ---------------------> [dependent]
              +- part 1, a partial sum ---> [copy] ---> [dependent]

The cluster gives a task the same part of all its inputs. So results of different regions that one task takes directly
need the same part number, which `number_parts` arranges.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Final

from starling._blocks.graph.code import TaskCode
from starling._dask_compat.known_functions import CallRole

_SIZE_KEEPING: Final = (CallRole.READS_BLOCK, CallRole.GENERATES_BLOCK, CallRole.KEEPS_SIZE)
_SPARE_PARTS_MAX: Final = 16


def keeps_size(code: TaskCode, result: int) -> bool:
    """True if only reads and elementwise steps lead to this register."""
    return all(instruction.role in _SIZE_KEEPING for instruction in code.extract(result).code.instructions)


def number_parts(
    outputs: Sequence[Sequence[int]], readers: Mapping[int, Collection[Hashable]]
) -> list[list[int | None]]:
    """Assigns the part numbers. Returns a list of results for each region, with `None` at the unused numbers.

    `outputs` has the results of each region. `readers` maps a result to the tasks that take it without a copy.
    """
    taken_with: dict[Hashable, list[int]] = {}
    for task, own in readers.items():
        for reader in own:
            taken_with.setdefault(reader, []).append(task)
    region_of: dict[int, int] = {}
    for region, tasks in enumerate(outputs):
        region_of.update(dict.fromkeys(tasks, region))
    numbered: list[dict[int, int]] = [{} for _ in outputs]
    done: set[int] = set()
    for first in region_of:
        # Collect the results that are connected to this one through common readers, at most one from each region.
        group: dict[int, int] = {}
        stack = [first]
        while stack:
            task = stack.pop()
            if task in done or region_of[task] in group:
                continue
            group[region_of[task]] = task
            done.add(task)
            for reader in readers.get(task, ()):
                stack += taken_with.pop(reader, ())
        # The group gets the first number that is free in all its regions.
        number = 0
        while any(number in numbered[region] for region in group):
            number += 1
        for region, task in group.items():
            numbered[region][number] = task
    # The regions must also agree in their number of parts, so they are padded. A region with far fewer parts keeps its
    # own count, and its readers get copies.
    totals = sorted({max(parts) + 1 for parts in numbered}, reverse=True)
    for at in range(1, len(totals)):
        if totals[at - 1] - totals[at] <= _SPARE_PARTS_MAX:
            totals[at] = totals[at - 1]
    padded = []
    for parts in numbered:
        count = min(total for total in totals if total > max(parts))
        padded.append([parts.get(number) for number in range(count)])
    return padded
