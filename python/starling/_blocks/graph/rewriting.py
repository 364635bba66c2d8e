"""Applies a `FusionPlan` to the graph: replaces each region, and each task that gains from it, by a program.

A region with one result becomes a task with that result's key, so its dependents need no change::

    before                          after

    a = getter(array, slices)       c = run_program(program, *literals)
    b = sub(a, 273)
    c = mul(a, b)

A region with several results gets a new key, and each of the old keys selects one part of its output (see
`outputs.py`)::

    before                          after

    a = getter(array, slices)       fused = run_program(program, *literals)
    b = sub(a, 273)                 b = getitem(fused, 0)
    c = mul(a, 2)                   c = getitem(fused, 1)

A program contains no literals, so it is built once, and shared by all regions of the same shape.
"""

from __future__ import annotations

import functools
import itertools
import operator
from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from starling._blocks import settings
from starling._blocks.graph.code import TaskCode, Wired, join_codes
from starling._blocks.graph.forms import Form
from starling._blocks.graph.ordering import order_region
from starling._blocks.graph.outputs import keeps_size, number_parts
from starling._blocks.graph.planning import FusionPlan
from starling._blocks.graph.program_layers import ProgramLayer
from starling._blocks.program import NO_RESULT, Program, StoredProgram
from starling._dask_compat.graphs import GraphNode, List, Task, TaskRef
from starling._graph.graph import Key, TaskGraph


class _Joined(NamedTuple):
    """The tasks of a region, compiled to a single `TaskCode`."""

    code: TaskCode
    members: Sequence[int]
    forms: tuple[Form, ...]
    inputs: Sequence[int]
    outputs: Sequence[int]
    """The task of each result."""


class Rewriter:
    def __init__(self, graph: TaskGraph, plan: FusionPlan, size_min: int, compares: bool) -> None:
        self._graph = graph
        self._plan = plan
        self._table = plan.table
        self._size_min = size_min
        self._compares = compares
        self._is_exported: list[bool] = plan.is_exported.tolist()
        self._is_private = _find_private(graph, plan)
        self._programs: dict[Hashable, StoredProgram] = {}
        self._layers: dict[Hashable, ProgramLayer] = {}
        self._join_shape = functools.cache(_join_shape)
        self._keeps_size = functools.cache(keeps_size)

    def rewrite(self) -> None:
        """Replaces `graph.nodes`, and extends `graph.splits`."""
        plan = self._plan
        keys = self._table.keys
        nodes = dict(self._graph.nodes)
        for task in np.flatnonzero(plan.is_merged).tolist():
            del nodes[keys[task]]
        single_tasks = [(task,) for task in np.flatnonzero(plan.is_program & ~plan.is_merged).tolist()]
        with_parts = []
        for members in *single_tasks, *plan.regions:
            joined = self._join(members)
            if len(joined.outputs) == 1:
                key = keys[joined.outputs[0]]
                nodes[key] = self._task(key, joined, joined.code.results)
            else:
                with_parts.append(joined)
        if with_parts:
            direct_readers = self._find_direct_readers(with_parts)
            numbered = number_parts([joined.outputs for joined in with_parts], direct_readers)
            for joined, parts in zip(with_parts, numbered, strict=True):
                nodes |= self._split_task(joined, parts, direct_readers)
        # A dict keeps the space of deleted entries, and iterates over it.
        self._graph.nodes = dict(nodes)

    def _join(self, members: Sequence[int]) -> _Joined:
        table = self._table
        forms: list[Any] = []
        operands: list[int] = []
        for task in members:
            forms.append(table.forms[task])
            operands += table.inputs[task]
        if len(members) == 1 and len(set(operands)) == len(operands):
            return _Joined(forms[0].code, members, tuple(forms), operands, members)
        # With positions in place of the table's numbers, all regions of one shape look alike, and share their code.
        positions: dict[int, int] = {}
        for number in *members, *operands:
            positions.setdefault(number, len(positions))
        outputs = [task for task in members if self._is_exported[task]]
        outputs.sort(key=table.traverse().depths.__getitem__)
        code = self._join_shape(
            tuple([form.code for form in forms]),
            tuple([positions[operand] for operand in operands]),
            tuple([positions[output] for output in outputs]),
        )
        inputs = list(positions)[len(members) :]
        return _Joined(code, members, tuple(forms), inputs, outputs)

    def _find_direct_readers(self, regions: Sequence[_Joined]) -> dict[int, set[int]]:
        """Finds the results that other tasks take directly, without a copy. Maps each to the owners of its readers.

        If a region has results as large as a block, those are taken directly. Otherwise the partial results of
        reductions are. A result that the graph must keep is always copied.
        """
        plan = self._plan
        sources, readers = plan.crossings
        combines = self._table.select_forms(
            form for form in self._table.distinct_forms() if form.code.combines_partials
        )
        is_partial = np.ones(len(self._table), np.bool_)
        is_partial[sources[~combines[readers]]] = False
        is_direct = np.zeros(len(self._table), np.bool_)
        for joined in regions:
            results = zip(joined.outputs, joined.code.results, strict=True)
            large = [task for task, register in results if self._keeps_size(joined.code, register)]
            partials = [task for task in joined.outputs if is_partial[task]]
            for task in large or partials:
                is_direct[task] = True
        chosen = (is_direct & ~plan.is_kept)[sources]
        owners: dict[int, set[int]] = defaultdict(set)
        for source, owner in zip(sources[chosen].tolist(), plan.owners[readers[chosen]].tolist(), strict=True):
            owners[source].add(owner)
        return owners

    def _split_task(
        self, joined: _Joined, parts: Sequence[int | None], direct: Collection[int]
    ) -> Mapping[Key, GraphNode]:
        """The task of a region with several results, and one that selects each of them."""
        keys = self._table.keys
        layer, *index = keys[joined.outputs[-1]]
        region = (f"fused-{layer}", *index)
        self._graph.splits[region] = {number: number for number in range(len(parts))}
        registers = dict(zip(joined.outputs, joined.code.results, strict=True))
        results = tuple(NO_RESULT if task is None else registers[task] for task in parts)
        tasks = {region: self._task(region, joined, results)}
        for number, task in enumerate(parts):
            if task is None:
                continue
            part = key = keys[task]
            if task not in direct:
                # Selecting a part is not a real task. This task does run, so its copy can outlive the other parts.
                part = (f"part-{key[0]}", *key[1:])
                tasks[key] = Task(key, operator.getitem, List(TaskRef(part)), 0)
            tasks[part] = Task(part, operator.getitem, TaskRef(region), number)
        return tasks

    def _task(self, key: Key, joined: _Joined, results: tuple[int, ...]) -> GraphNode:
        code = joined.code
        private: tuple[int, ...] = ()
        for task, register in zip(joined.outputs, code.results, strict=True):
            if self._is_private[task]:
                private += (register,)
        entry = code, results, private
        layer = self._layers.get((entry, joined.forms))
        if layer is None:
            if entry not in self._programs:
                self._programs[entry] = Program(code.calls, results, private, self._size_min, self._compares).store()
            layer = ProgramLayer(self._table, code, self._programs[entry], joined.forms)
            self._layers[entry, joined.forms] = layer
        if code.is_worthwhile:
            self._graph.native.add(key)
        task = layer.add(key, joined.members, joined.inputs)
        # In a small graph, a lazy task would save no time.
        return task if len(self._table) >= settings.MANY_TASKS_MIN else task.expand()


def _find_private(graph: TaskGraph, plan: FusionPlan) -> list[bool]:
    """For each task, whether only programs take its result."""
    if graph.saver.observes_tasks:
        # A result that the journal saves may be loaded by a run without native kernels.
        return [False] * len(plan.table)
    is_private = ~plan.is_kept
    is_private[plan.crossings.sources[~plan.is_program[plan.crossings.readers]]] = False
    return list(is_private.tolist())


def _join_shape(codes: tuple[TaskCode, ...], operands: tuple[int, ...], outputs: tuple[int, ...]) -> TaskCode:
    """Joins the codes of a region. `operands` is the concatenation of the `Wired.sources` of all codes."""
    remaining = iter(operands)
    wiring = [Wired(code, tuple(itertools.islice(remaining, code.input_count))) for code in codes]
    # The members have the first positions, and the region's inputs the others.
    inner_sources = []
    for step in wiring:
        inner_sources.append([source for source in dict.fromkeys(step.sources) if source < len(codes)])
    input_count = len({operand for operand in operands if operand >= len(codes)})
    return join_codes(wiring, order_region(inner_sources, outputs), outputs, input_count)
