"""Replaces each group by one task of `fused_steps.run_branches`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Any

import numpy as np

from starling._blocks.unknown.grouping import Group, NeighborGrouper
from starling._blocks.unknown.tasks import Tasks
from starling._dask_compat.flat_tasks import FlatTask, Pattern
from starling._dask_compat.graphs import Task, TaskRef
from starling._graph.call_lists import compile_pattern
from starling._graph.fusion import fusible_keys
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster
from starling._protocol.fused_steps import BranchStep, CallList, run_branches


def join_neighbors(graph: TaskGraph, target: TargetCluster) -> None:
    """Replaces `graph.nodes`, and updates `graph.splits`, `graph.chain_ends` and `graph.native`."""
    tasks = Tasks(graph)
    layers = tasks.unknown_layers()
    if not layers:
        return
    grouper = NeighborGrouper(tasks, fusible_keys(graph, target))
    groups = grouper.find_groups(layers)
    if not groups:
        return
    joiner = _Joiner(tasks)
    joined = {}
    inner_steps: set[Key] = set()
    for group in groups:
        joined[group.steps[-1]] = joiner.join(group)
        inner_steps.update(group.steps[:-1])
        if not grouper.may_follow_read(group):
            graph.chain_ends.update(joined[group.steps[-1]].dependencies)
        if not graph.native.isdisjoint(group.steps):
            graph.native.add(group.steps[-1])
    graph.splits = {key: parts for key, parts in graph.splits.items() if key not in inner_steps}
    graph.nodes = {key: node for key, node in graph.nodes.items() if graph.resolve(key) not in inner_steps} | joined


class _Joiner:
    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        # Groups that are alike share these objects, so that a template has them once.
        self._steps: dict[Hashable, tuple[tuple[Any, ...], ...]] = {}
        self._detached: dict[int, object] = {}

    def join(self, group: Group) -> Task:
        graph = self._tasks.graph
        flat_tasks = []
        outer: dict[Key, None] = {}
        for key in group.steps:
            task = self._tasks.flattened[key]
            task = task._replace(inputs=tuple(map(graph.resolve, task.inputs)))
            flat_tasks.append(task)
            outer.update((source, None) for source in task.inputs if source not in group.steps)
        numbers = {key: number for number, key in enumerate([*outer, *group.steps])}
        sources = tuple(tuple(map(numbers.__getitem__, task.inputs)) for task in flat_tasks)
        unknown = group.steps.index(group.unknown)
        entry = sources, unknown, *((task.structure, len(task.literals)) for task in flat_tasks)
        if entry not in self._steps:
            self._steps[entry] = _wire(flat_tasks, sources, unknown, len(outer))
        literals: list[object] = []
        for position, task in enumerate(flat_tasks):
            literals += map(self._detach, task.literals) if position > unknown else task.literals
        head = self._steps[entry], len(outer), graph.task_key(group.unknown)
        return Task(group.steps[-1], run_branches, *head, *map(TaskRef, outer), *literals)

    def _detach(self, literal: Any) -> object:
        """A copy of a mutable argument, which the unknown function might have too, and change."""
        kind = type(literal)
        if kind not in (np.ndarray, list, tuple, dict):
            return literal
        if id(literal) not in self._detached:
            if kind is np.ndarray:
                # A view has its own pickle.
                copy = literal.view()
            elif kind is dict:
                copy = {name: self._detach(item) for name, item in literal.items()}
            else:
                copy = kind(map(self._detach, literal))
            self._detached[id(literal)] = copy
        return self._detached[id(literal)]


def _wire(
    tasks: Sequence[FlatTask], sources: Sequence[tuple[int, ...]], unknown: int, input_count: int
) -> tuple[tuple[Any, ...], ...]:
    use_counts: Counter[int] = Counter()
    last_uses: dict[int, int] = {}
    for position, own in enumerate(sources):
        use_counts.update(set(own))
        last_uses.update(dict.fromkeys(own, position))
    steps = []
    for position, (task, own) in enumerate(zip(tasks, sources, strict=True)):
        distinct = sorted(set(own))
        isolated: tuple[int, ...] = ()
        if position == unknown:
            # An input of the task that no other step takes is private already.
            isolated = tuple(source for source in distinct if source >= input_count or use_counts[source] > 1)
        released = tuple(source for source in distinct if last_uses[source] == position)
        steps.append(tuple(BranchStep(_compile(task), len(task.literals), own, isolated, released)))
    return tuple(steps)


def _compile(task: FlatTask) -> CallList:
    """All literals stay arguments of the task, where the other passes look for its functions and sources."""
    call_list = compile_pattern(Pattern(task, tuple(range(len(task.literals)))))
    assert call_list is not None
    _, initial, calls, result = call_list
    return (), initial, calls, result
