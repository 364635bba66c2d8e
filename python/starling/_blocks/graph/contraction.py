"""Merges tasks into regions, without creating cycles or exceeding the limits on a region's size.

`regions.py` chooses what to merge, and this module decides whether each merge is possible. Merging can create a cycle.
If `a` and `c` were merged here, the region would both feed `b` and wait for `b`::

    [a] -> [b] -> [c]
     |             ^
     +-------------+

A search for cycles at each merge would be slow. Instead, each region has a *level*, which is higher than the levels of
its inputs. A merge is allowed only if the merged region stays below all its dependents, so no cycle can form.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

_CALLS_MAX: Final = 1024
_INPUTS_MAX: Final = 16
"""A region needs all its inputs in memory at once."""
_GATHER_RISE: Final = 1024
"""How many levels a task that takes several blocks of one layer lies above them. The gap lets their regions grow."""

Chooser: TypeAlias = Callable[[int, list[int]], list[int]]
"""Takes a region and the regions of its inputs, and returns the input regions with which it should be merged."""


class RegionLimits(NamedTuple):
    """The limits on the size of one region."""

    read_elements: float
    outputs: int


class Contraction:
    """A partition of the tasks into regions.

    At first, each task is a region by itself. A region is identified by the number of its first task.
    """

    def __init__(
        self,
        sources: Sequence[Sequence[int]],
        calls: Iterable[int],
        reads: Iterable[int],
        outputs: Iterable[int],
        unknown_readers: Iterable[int],
    ) -> None:
        """The first four arguments have an item for each task.

        `sources` has a task's distinct inputs. `calls`, `reads` and `outputs` count its calls, the elements that it
        reads, and the results that it exports. `unknown_readers` lists the tasks whose reads may take any time.
        """
        self.owners = list(range(len(sources)))
        """The region of each task. The other lists are indexed by region."""
        self.inputs = list(sources)
        """For each region, the tasks outside of the region on which it depends."""
        self.read_elements = list(reads)
        self.levels = [0] * len(sources)
        self.members: dict[int, list[int]] = {}
        """The tasks of each region that has several, in topological order."""
        self._calls = list(calls)
        self._outputs = list(outputs)
        self._unknown_readers = set(unknown_readers)
        # For each region, one task of each dependent region with which it was not merged.
        self._dependents: dict[int, list[int]] = defaultdict(list)

    def contract(self, order: Iterable[int], choose: Chooser, gathers: Collection[int], limits: RegionLimits) -> None:
        """Merges each region with the input regions that `choose` selects, where the levels and the limits allow it.

        `order` lists the regions that have inputs, in topological order.
        """
        levels = self.levels
        dependents = self._dependents
        dependents.clear()
        apart: Collection[int]
        for region in order:
            sources = self.regions_of(self.inputs[region])
            chosen = choose(region, sources)
            if chosen and not self._fits([*chosen, region], limits):
                chosen = []
            if chosen:
                chosen, level = self._drop_blocked(sources, chosen)
            if chosen and self._unknown_readers and self._delays_read(chosen, region):
                chosen = []
            if chosen:
                # In this order, each task of the merged region comes after its inputs.
                earlier = chosen if len(chosen) == 1 else sorted(chosen, key=levels.__getitem__)
                self._merge([*earlier, region], level)
                apart = set(sources).difference(chosen) if len(chosen) < len(sources) else ()
            else:
                highest = levels[sources[0]] if len(sources) == 1 else max(map(levels.__getitem__, sources))
                levels[region] = highest + (_GATHER_RISE if region in gathers else 1)
                apart = sources
            for source in apart:
                dependents[source].append(region)

    def regions_of(self, tasks: Sequence[int]) -> list[int]:
        """Returns the distinct regions of the tasks, in order. This is called for each task, mostly with one input."""
        if len(tasks) == 1:
            return [self.owners[tasks[0]]]
        return list(dict.fromkeys(map(self.owners.__getitem__, tasks)))

    def tasks_of(self, regions: Iterable[int]) -> list[int]:
        tasks: list[int] = []
        for region in regions:
            tasks += self.members.get(region, (region,))
        return tasks

    def mean_outputs_of_readers(self) -> float:
        """The mean number of results of the regions that read, and at least 1."""
        counts = [self._outputs[region] for region in set(self.owners) if self.read_elements[region]]
        return max(1, sum(counts) / len(counts)) if counts else 1

    def _fits(self, parts: list[int], limits: RegionLimits) -> bool:
        """True if the merged parts stay within the limits. A part that already exceeds a limit raises that limit."""
        reads = input_count = calls = outputs = 0
        for part in parts:
            reads += self.read_elements[part]
            input_count += len(self.inputs[part])
            calls += self._calls[part]
            outputs += self._outputs[part]
        if reads > limits.read_elements and reads > max(map(self.read_elements.__getitem__, parts)):
            return False
        if calls > _CALLS_MAX or (outputs > limits.outputs and outputs > len(parts)):
            return False
        # The sum also counts internal and shared inputs, but as an upper bound it mostly saves the exact count.
        if input_count <= _INPUTS_MAX:
            return True
        input_counts = [len(self.inputs[part]) for part in parts]
        return len(self._inputs_of(parts)) <= max(_INPUTS_MAX, *input_counts)

    def _delays_read(self, chosen: list[int], dependent: int) -> bool:
        """True if the merge would make a read of unknown cost wait for another such read, or for an unrelated input.

        These reads may dominate the run time, so they must stay as parallel as they are in Dask's graph.
        """
        parts = [*chosen, dependent]
        readers = self._unknown_readers.intersection(parts)
        if len(readers) != 1:
            return len(readers) > 1
        (reader,) = readers
        # The dependent already waits for all the other parts and their inputs.
        if reader == dependent:
            return False
        return not set(self.inputs[reader]).issuperset(self._inputs_of(parts))

    def _inputs_of(self, parts: list[int]) -> tuple[int, ...]:
        """Returns the distinct inputs that the parts take from tasks outside of all the parts."""
        inner = set(parts)
        owners = self.owners
        inputs: dict[int, None] = {}
        for part in parts:
            for source in self.inputs[part]:
                if owners[source] not in inner:
                    inputs[source] = None
        return tuple(inputs)

    def _drop_blocked(self, sources: list[int], chosen: list[int]) -> tuple[list[int], int]:
        """Returns the chosen sources that can rise to the level of the merged region, and that level."""
        levels = self.levels
        if len(sources) == 1 and sources[0] not in self._dependents:
            return chosen, levels[sources[0]]
        if len(chosen) == len(sources) and self._dependents.keys().isdisjoint(chosen):
            return chosen, max(map(levels.__getitem__, sources))
        # A source that is not merged raises the level, which may block further sources.
        while True:
            joining = set(chosen)
            level = max(levels[source] + (source not in joining) for source in sources)
            free = [source for source in chosen if not self._has_dependent_up_to(source, level, joining)]
            if len(free) == len(chosen):
                return chosen, level
            chosen = free

    def _has_dependent_up_to(self, region: int, level: int, ignored: Collection[int]) -> bool:
        for task in self._dependents.get(region, ()):
            dependent = self.owners[task]
            if self.levels[dependent] <= level and dependent not in ignored:
                return True
        return False

    def _merge(self, parts: list[int], level: int) -> None:
        merged, *others = parts
        self.inputs[merged] = self._inputs_of(parts)
        self.levels[merged] = level
        tasks = self.members.setdefault(merged, [merged])
        for part in others:
            for task in self.members.pop(part, (part,)):
                tasks.append(task)
                self.owners[task] = merged
            if part in self._dependents:
                self._dependents[merged] += self._dependents.pop(part)
            if part in self._unknown_readers:
                self._unknown_readers.add(merged)
            self.inputs[part] = ()
            self.read_elements[merged] += self.read_elements[part]
            self._calls[merged] += self._calls[part]
            self._outputs[merged] += self._outputs[part]
