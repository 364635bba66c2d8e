"""Replaces the tasks of arrays by programs, as a `FusionPlan` says.

The program of a region is built once, and repeated for all regions of the same shape.
"""

from __future__ import annotations

import functools
import itertools
import operator
from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks import settings
from starling._blocks.graph.code import Code, Wired, join_codes
from starling._blocks.graph.forms import Form
from starling._blocks.graph.ordering import order_region
from starling._blocks.graph.outputs import keeps_size, number_parts
from starling._blocks.graph.planning import FusionPlan
from starling._blocks.graph.program_layers import ProgramLayer
from starling._blocks.program import NO_RESULT, Program, StoredProgram
from starling._dask_compat.graphs import GraphNode, List, Task, TaskRef
from starling._graph.graph import Key, TaskGraph

_code_of: Final = operator.attrgetter("code")


class _Joined(NamedTuple):
    """The tasks of a region as one code."""

    code: Code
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
        for key in itertools.compress(keys, plan.is_merged.tolist()):
            del nodes[key]
        single_tasks = ((task,) for task in np.flatnonzero(plan.is_program & ~plan.is_merged).tolist())
        with_parts = []
        for joined in map(self._join, itertools.chain(single_tasks, plan.regions)):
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
        forms: Any = tuple(map(table.forms.__getitem__, members))
        operands = list(itertools.chain.from_iterable(map(table.inputs.__getitem__, members)))
        if len(members) == 1 and len(set(operands)) == len(operands):
            return _Joined(forms[0].code, members, forms, operands, members)
        numbered = list(dict.fromkeys([*members, *operands]))
        position_of = dict(zip(numbered, itertools.count())).__getitem__
        outputs = sorted(filter(self._is_exported.__getitem__, members), key=table.traverse().depths.__getitem__)
        codes = tuple(map(_code_of, forms))
        code = self._join_shape(codes, tuple(map(position_of, operands)), tuple(map(position_of, outputs)))
        return _Joined(code, members, forms, numbered[len(members) :], outputs)

    def _find_direct_readers(self, regions: Sequence[_Joined]) -> dict[int, set[int]]:
        """The results that need no copy, with the owners of their readers. They are those of the blocks' size, or else
        the partial results."""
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
            for task in large or filter(is_partial.__getitem__, joined.outputs):
                is_direct[task] = True
        chosen = (is_direct & ~plan.is_kept)[sources]
        owners: dict[int, set[int]] = defaultdict(set)
        for source, owner in zip(sources[chosen].tolist(), plan.owners[readers[chosen]].tolist(), strict=True):
            owners[source].add(owner)
        return owners

    def _split_task(
        self, joined: _Joined, parts: Sequence[int | None], direct: Collection[int]
    ) -> Mapping[Key, GraphNode]:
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
                part = (f"part-{key[0]}", *key[1:])
                tasks[key] = Task(key, operator.getitem, List(TaskRef(part)), 0)
            tasks[part] = Task(part, operator.getitem, TaskRef(region), number)
        return tasks

    def _task(self, key: Key, joined: _Joined, results: tuple[int, ...]) -> GraphNode:
        code = joined.code
        private = tuple(itertools.compress(code.results, map(self._is_private.__getitem__, joined.outputs)))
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
        return task if len(self._table) >= settings.MANY_TASKS_MIN else task.expand()


def _find_private(graph: TaskGraph, plan: FusionPlan) -> list[bool]:
    """For each task, whether only programs take its result."""
    if graph.saver.observes_tasks:
        # A saved result may go to a run without rules.
        return [False] * len(plan.table)
    is_private = ~plan.is_kept
    is_private[plan.crossings.sources[~plan.is_program[plan.crossings.readers]]] = False
    return list(is_private.tolist())


def _join_shape(codes: tuple[Code, ...], operands: tuple[int, ...], outputs: tuple[int, ...]) -> Code:
    """`operands` has the `Wired.sources` of all codes, one after the other."""
    remaining = iter(operands)
    wiring = [Wired(code, tuple(itertools.islice(remaining, code.input_count))) for code in codes]
    is_member = range(len(codes)).__contains__
    inner_sources = [list(filter(is_member, dict.fromkeys(step.sources))) for step in wiring]
    input_count = len(set(itertools.filterfalse(is_member, operands)))
    return join_codes(wiring, order_region(inner_sources, outputs), outputs, input_count)
