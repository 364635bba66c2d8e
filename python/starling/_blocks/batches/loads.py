"""Decides which tasks may join a batch, and how much of one each fills. That share is its *load*."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable
from typing import Final

import numpy as np
from dask.utils import key_split

from starling._blocks.batches.recipes import Recipes
from starling._blocks.batches.sizes import Sizes
from starling._blocks.graph.forms import Form
from starling._blocks.graph.table import TaskTable
from starling._blocks.graph.task_facts import TaskFacts
from starling._blocks.settings import SMALL_BYTES_MAX
from starling._dask_compat.joins import ONLY_COMPUTES, Join, may_join
from starling._graph.graph import Key, TaskGraph

BATCH_BYTES_MAX: Final = 32 * 1024 * 1024
"""For the blocks that a batch works on, and again for its inputs."""
_STEPS_MAX: Final = 128
_TRIVIAL_BYTES_MAX: Final = 128 * 1024
"""A known function of such blocks takes no longer than the scheduling of a task, so no parallelism is lost."""
_BATCHES_PER_THREAD_MIN: Final = 4
_BYTES_PER_ELEMENT: Final = 4
_LOAD_MAX: Final = 0.5


class Loads:
    def __init__(
        self, graph: TaskGraph, table: TaskTable, sizes: Sizes, recipes: Recipes, count_threads: Callable[[], int]
    ) -> None:
        self._graph = graph
        self._table = table
        self._sizes = sizes
        self._recipes = recipes
        self._count_threads = functools.cache(count_threads)
        self._depths = table.traverse().depths
        self._labels = {layer: key_split(layer) for layer in set(table.layers)}
        # flox has a layer for each cohort. The layers of a loop have one label too, but do not run at the same time.
        self._label_widths = Counter(zip(map(self._labels.__getitem__, table.layers), self._depths, strict=True))
        self._facts = TaskFacts(table, graph.has_retries)

    def find(self, fusible: set[Key]) -> dict[int, float]:
        """The load of each task that may join others, in the order of the traversal."""
        graph = self._graph
        table = self._table
        is_candidate = table.select_keys(fusible)
        if graph.splits:
            # A task gets the same part of all its inputs.
            parts = {task for task, form in enumerate(table.forms) if form is None}
            is_candidate &= np.fromiter(map(parts.isdisjoint, table.sources), np.bool_, len(table))
        loads = {}
        for task in filter(is_candidate.tolist().__getitem__, table.traverse().order):
            form = table.forms[task]
            if form is None or self._sizes.of_result(task) > SMALL_BYTES_MAX:
                continue
            if self._facts.may_join_any(task, Join.BATCH):
                load = self._load_of(task, form)
                if load <= _LOAD_MAX and self._recipes.can_be_step(task):
                    loads[task] = load
        return loads

    def can_pick(self, task: int) -> bool:
        """True if a task that joins no batch can take one of several outputs of a batch."""
        if self._table.forms[task] is None:
            return False
        facts = self._facts
        verdict = may_join(ONLY_COMPUTES, facts.of(task), Join.PICK, facts.has_retries, self._table.keys[task])
        return bool(verdict) and self._recipes.can_be_step(task)

    def _load_of(self, task: int, form: Form) -> float:
        code = form.code
        input_sizes = list(map(self._sizes.of_result, self._table.inputs[task]))
        nbytes = max(self._sizes.peak_of(task), form.read_elements * _BYTES_PER_ELEMENT)
        largest = max([nbytes, *input_sizes])
        # The other known functions mostly select, and touch no more than they return.
        if code.is_worthwhile:
            nbytes = max(nbytes, sum(input_sizes))
        load = max(1 / _STEPS_MAX, nbytes / BATCH_BYTES_MAX)
        if largest <= _TRIVIAL_BYTES_MAX and not code.reads and not code.generated_blocks:
            return load
        width = self._label_widths[self._labels[self._table.layers[task]], self._depths[task]]
        return max(load, _BATCHES_PER_THREAD_MIN * self._count_threads() / width)
