"""Groups small tasks into batches, in two ways:

- A task takes in the batches of the inputs that only it needs.
- Batches with the same dependents become one.

Either way, the same futures need all tasks of a batch, and no cycle can arise. A batch starts about when each of its
tasks could have, so it neither delays work that could run in parallel, nor keeps inputs alive.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Final

from starling._blocks.batches.loads import BATCH_BYTES_MAX
from starling._blocks.batches.sizes import Sizes
from starling._blocks.graph.table import TaskTable

_MOVABLE_BYTES_MAX: Final = 128 * 1024
"""Moving such an input to another worker costs about as much as a task."""
_OUTPUT_BYTES_MAX: Final = 4 * 1024 * 1024
_INPUTS_MAX: Final = 256
_DEPENDENTS_MAX: Final = 8
"""Each dependent of a batch with several outputs gets them all."""
_DELAY_MAX: Final = 1
"""In levels of the graph. It lets a read join a task that also waits for weights."""


@dataclasses.dataclass(eq=False, slots=True)
class Batch:
    tasks: list[int]
    """Each after its inputs."""
    outputs: list[int]
    """No task of the batch takes these."""
    load: float
    input_count: int
    large_inputs: frozenset[int]
    earliest_start: int
    """The depth at which the first of its tasks could run."""
    start: int
    """The depth at which all its inputs are ready."""
    output_bytes: float


class BatchGrouper:
    def __init__(self, table: TaskTable, sizes: Sizes, kept: Collection[int], is_local: bool) -> None:
        """The results of the `kept` tasks are needed by themselves."""
        self._table = table
        self._sizes = sizes
        self._kept = kept
        self._depths = table.traverse().depths
        # On one machine, a task reads the results of all workers in place.
        self._large_bytes_max = BATCH_BYTES_MAX if is_local else 0
        self._readers: dict[int, list[int]] = {}
        # By their first outputs, in the order of the traversal.
        self._batches: dict[int, Batch] = {}

    def group(self, loads: Mapping[int, float], can_pick: Callable[[int], bool]) -> list[Batch]:
        """The batches with several tasks. `can_pick` tells whether a task can take one of several outputs."""
        self._readers = {task: [] for task in loads}
        for task, sources in enumerate(self._table.sources):
            for source in filter(loads.__contains__, sources):
                self._readers[source].append(task)
        for task, load in loads.items():
            self._add_task(task, load)
        batches = self._join_siblings(lambda task: task in loads or can_pick(task))
        return [batch for batch in batches if len(batch.tasks) > 1]

    def _add_task(self, task: int, load: float) -> None:
        inputs = self._table.inputs[task]
        private = list(filter(self._is_private, self._table.sources[task]))
        if private:
            batch = self._build(task, load, set(inputs).difference(private))
            if self._take_in(batch, [self._batches[source] for source in private]):
                for source in private:
                    del self._batches[source]
                self._batches[task] = batch
                return
        self._batches[task] = self._build(task, load, inputs)

    def _is_private(self, task: int) -> bool:
        return task in self._batches and len(self._readers[task]) == 1 and task not in self._kept

    def _build(self, task: int, load: float, inputs: Collection[int]) -> Batch:
        start = 0
        large = []
        for source in inputs:
            if source >= 0:
                start = max(start, self._depths[source] + 1)
            if self._sizes.of_result(source) > _MOVABLE_BYTES_MAX:
                large.append(source)
        return Batch([task], [task], load, len(inputs), frozenset(large), start, start, self._sizes.of_result(task))

    def _take_in(self, batch: Batch, sources: Sequence[Batch]) -> bool:
        """Takes all or none, since the rest would delay the others. After a refusal the batch is useless."""
        tasks = []
        batch.earliest_start = sources[0].earliest_start
        large_inputs = set(batch.large_inputs)
        large_count = len(large_inputs)
        for source in sources:
            tasks += source.tasks
            batch.load += source.load
            batch.input_count += source.input_count
            batch.start = max(batch.start, source.start)
            batch.earliest_start = min(batch.earliest_start, source.earliest_start)
            large_inputs.update(source.large_inputs)
            large_count = max(large_count, len(source.large_inputs))
        if batch.load > 1 or batch.input_count > _INPUTS_MAX or batch.start - batch.earliest_start > _DELAY_MAX:
            return False
        batch.tasks[:0] = tasks
        batch.large_inputs = frozenset(large_inputs)
        return (
            len(large_inputs) == large_count or sum(map(self._sizes.of_result, large_inputs)) <= self._large_bytes_max
        )

    def _join_siblings(self, can_pick: Callable[[int], bool]) -> list[Batch]:
        """Goes backwards, so that the dependents of a batch have been joined before it."""
        owners = list(range(len(self._table)))
        unfilled: dict[Hashable, Batch] = {}
        joined = []
        for output, batch in reversed(self._batches.items()):
            readers = self._readers[output]
            dependents = frozenset(map(owners.__getitem__, readers))
            owner = batch
            if output not in self._kept and len(dependents) <= _DEPENDENTS_MAX and all(map(can_pick, readers)):
                kind = dependents, batch.start, batch.large_inputs
                if kind in unfilled and _prepend(unfilled[kind], batch):
                    owner = unfilled[kind]
                unfilled[kind] = owner
            if owner is batch:
                joined.append(batch)
            for task in batch.tasks:
                owners[task] = owner.outputs[-1]
        return joined


def _prepend(batch: Batch, sibling: Batch) -> bool:
    """False if it does not fit."""
    load = batch.load + sibling.load
    input_count = batch.input_count + sibling.input_count
    output_bytes = batch.output_bytes + sibling.output_bytes
    if load > 1 or input_count > _INPUTS_MAX or output_bytes > _OUTPUT_BYTES_MAX:
        return False
    batch.tasks[:0] = sibling.tasks
    batch.outputs[:0] = sibling.outputs
    batch.load = load
    batch.input_count = input_count
    batch.output_bytes = output_bytes
    return True
