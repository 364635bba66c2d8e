"""Replaces small tasks by batches.

A batch with several outputs returns their tuple. Each of its dependents becomes a batch too, if only of one step, and
picks its items. Parts would not do, since a task gets the same part of all its inputs.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

from starling._blocks.batches.grouping import Batch, BatchGrouper
from starling._blocks.batches.loads import Loads
from starling._blocks.batches.recipes import Recipes
from starling._blocks.batches.running import run_batch
from starling._blocks.batches.sizes import Sizes, count_small_tasks, find_layer_bytes
from starling._blocks.graph.forms import Compiler
from starling._blocks.graph.table import TaskTable
from starling._dask_compat.graphs import Alias, GraphNode, Task, TaskRef
from starling._dask_compat.lazy_tasks import BatchTask
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster

_SMALL_TASKS_MIN: Final = 64


class _Item(NamedTuple):
    """One of several outputs."""

    batch: int
    """The task whose key the batch has."""
    position: int


def batch_small_tasks(graph: TaskGraph, target: TargetCluster, compiler: Compiler) -> None:
    """Replaces `graph.nodes`, and updates `graph.native`."""
    layer_bytes = find_layer_bytes(graph)
    if count_small_tasks(graph, layer_bytes) < _SMALL_TASKS_MIN:
        return
    fusible = fusible_keys(graph, target)
    if not fusible:
        return
    table = TaskTable(graph, compiler)
    sizes = Sizes(graph, table, layer_bytes)
    recipes = Recipes(table)
    loads = Loads(graph, table, sizes, recipes, target.expected_threads)
    kept = set(np.flatnonzero(table.select_keys(graph.kept_keys())).tolist())
    batches = BatchGrouper(table, sizes, kept, target.is_local).group(
        loads.find(fusible), functools.cache(loads.can_pick)
    )
    if batches:
        _replace_tasks(graph, table, recipes, batches)


def _replace_tasks(graph: TaskGraph, table: TaskTable, recipes: Recipes, batches: Sequence[Batch]) -> None:
    items = {}
    batched: set[int] = set()
    for batch in batches:
        batched.update(batch.tasks)
        if len(batch.outputs) > 1:
            for position, output in enumerate(batch.outputs):
                items[output] = _Item(batch.outputs[-1], position)
    builder = _Builder(table, recipes, items)
    replaced = set(map(table.keys.__getitem__, batched))
    nodes = {key: node for key, node in graph.nodes.items() if key not in replaced}
    for batch in batches:
        key = table.keys[batch.outputs[-1]]
        nodes[key] = builder.build(batch.tasks, batch.outputs)
        replaced.remove(key)
        if not graph.native.isdisjoint(map(table.keys.__getitem__, batch.tasks)):
            graph.native.add(key)
    for task, sources in enumerate(table.sources):
        if task not in batched and not items.keys().isdisjoint(sources):
            nodes[table.keys[task]] = builder.build([task], [task])
    graph.nodes = {
        key: node for key, node in nodes.items() if type(node) is not Alias or graph.resolve(key) not in replaced
    }


class _Builder:
    def __init__(self, table: TaskTable, recipes: Recipes, items: Mapping[int, _Item]) -> None:
        self._table = table
        self._recipes = recipes
        self._items = items

    def build(self, tasks: Sequence[int], outputs: Sequence[int]) -> BatchTask:
        table = self._table
        operands = dict.fromkeys(itertools.chain.from_iterable(map(table.inputs.__getitem__, tasks)))
        outer = list(itertools.filterfalse(set(tasks).__contains__, operands))
        picked = list(filter(self._items.__contains__, outer))
        inputs = list(itertools.filterfalse(self._items.__contains__, outer))
        inputs += dict.fromkeys(self._items[source].batch for source in picked)
        key = table.keys[outputs[-1]]
        expand = functools.partial(self._expand, key, tasks, outputs, inputs, picked)
        return BatchTask(key, tuple(map(table.key_of, inputs)), tuple(map(table.node_of, tasks)), expand)

    def _expand(
        self, key: Key, tasks: Sequence[int], outputs: Sequence[int], inputs: Sequence[int], picked: Sequence[int]
    ) -> GraphNode:
        table = self._table
        registers = dict(zip(inputs, itertools.count()))
        picks = [(registers[item.batch], item.position) for item in map(self._items.__getitem__, picked)]
        # From here on, the number of another batch's last task means its own result, and not the tuple.
        registers.update(zip([*picked, *tasks], itertools.count(len(inputs))))
        register_of = registers.__getitem__
        steps = [self._recipes.step_of(task, tuple(map(register_of, table.inputs[task]))) for task in tasks]
        references = map(TaskRef, map(table.key_of, inputs))
        return Task(key, run_batch, steps, picks, tuple(map(register_of, outputs)), *references)
