"""Merges tasks into regions, within limits on their size. `regions.py` chooses what to merge.

Each region has a level, which is above those of its inputs. So regions form no cycle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

_CALLS_MAX: Final = 1024
_INPUTS_MAX: Final = 16
"""A region needs all its inputs in memory at once."""
_GATHER_RISE: Final = 1024
"""A task that collects several blocks lies so far above them that their regions can still grow."""

Chooser: TypeAlias = Callable[[int, list[int]], list[int]]
"""Takes a region and the regions of its inputs, and returns those of them that it should join."""


class RegionLimits(NamedTuple):
    """Of one region."""

    read_elements: float
    outputs: int


class Contraction:
    """A region has the number of its first task. At first each task is one."""

    def __init__(
        self,
        sources: Sequence[Sequence[int]],
        calls: Iterable[int],
        reads: Iterable[int],
        outputs: Iterable[int],
        unknown_readers: Iterable[int],
    ) -> None:
        """For each task: its distinct inputs, and the numbers of its calls, read elements and exported results.
        `unknown_readers` are the tasks whose reads may take any time."""
        self.owners = list(range(len(sources)))
        """The region of each task. The other lists are by region."""
        self.inputs = list(sources)
        """The tasks outside of it that it needs."""
        self.read_elements = list(reads)
        self.levels = [0] * len(sources)
        self.members: dict[int, list[int]] = {}
        """Only for regions with several tasks, each after its inputs."""
        self._calls = list(calls)
        self._outputs = list(outputs)
        self._unknown_readers = set(unknown_readers)
        # A task of each region that has stayed apart from this one.
        self._dependents: dict[int, list[int]] = defaultdict(list)

    def contract(self, order: Iterable[int], choose: Chooser, gathers: Collection[int], limits: RegionLimits) -> None:
        """Joins each region with those of its inputs that `choose` gives, if that keeps it below all their other
        dependents. `order` has the regions with inputs, each after those."""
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
        """The distinct ones, in order. This runs for each task, mostly with one input."""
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
        """A limit that one of the parts already exceeds only must not be exceeded further."""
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
        # The sum counts inner and common inputs too, but spares most regions the exact count.
        if input_count <= _INPUTS_MAX:
            return True
        input_counts = [len(self.inputs[part]) for part in parts]
        return len(self._inputs_of(parts)) <= max(_INPUTS_MAX, *input_counts)

    def _delays_read(self, chosen: list[int], dependent: int) -> bool:
        """True if a read of unknown cost would wait for another, or for an input that it does not need. Such a read may
        be all that takes time, so it stays as parallel as in Dask's graph."""
        parts = [*chosen, dependent]
        readers = self._unknown_readers.intersection(parts)
        if len(readers) != 1:
            return len(readers) > 1
        (reader,) = readers
        # The dependent waits for all of these anyway.
        if reader == dependent:
            return False
        return not set(self.inputs[reader]).issuperset(self._inputs_of(parts))

    def _inputs_of(self, parts: list[int]) -> tuple[int, ...]:
        """The distinct inputs of the parts that are not among their tasks."""
        inner = set(parts)
        owners = self.owners
        inputs: dict[int, None] = {}
        for part in parts:
            for source in self.inputs[part]:
                if owners[source] not in inner:
                    inputs[source] = None
        return tuple(inputs)

    def _drop_blocked(self, sources: list[int], chosen: list[int]) -> tuple[list[int], int]:
        """Those of the chosen sources that can rise to the level of the merged region, and that level."""
        levels = self.levels
        if len(sources) == 1 and sources[0] not in self._dependents:
            return chosen, levels[sources[0]]
        if len(chosen) == len(sources) and self._dependents.keys().isdisjoint(chosen):
            return chosen, max(map(levels.__getitem__, sources))
        # A source that stays apart raises the level, which may block further ones.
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
