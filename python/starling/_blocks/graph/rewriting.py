"""Replaces the tasks of arrays by programs, as a `FusionPlan` says."""

from __future__ import annotations

import functools
import operator
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import NamedTuple

from starling._blocks.graph.code import Compiler, Step
from starling._blocks.graph.ordering import order_region
from starling._blocks.graph.outputs import keeps_size, number_parts
from starling._blocks.graph.planning import FusionPlan
from starling._blocks.program import NO_RESULT, Program, StoredProgram, run_program
from starling._dask_compat.graphs import GraphNode, List, Task, TaskRef
from starling._graph.graph import Key, TaskGraph


class _Joined(NamedTuple):
    """The tasks of a region as one step."""

    step: Step
    outputs: Sequence[Key]
    """The key of each result."""


class Rewriter:
    def __init__(self, graph: TaskGraph, plan: FusionPlan, size_min: int, compares: bool) -> None:
        self._graph = graph
        self._plan = plan
        self._size_min = size_min
        self._compares = compares
        # Tasks with equal programs share the object, so that a template has it once.
        self._programs: dict[Hashable, StoredProgram] = {}
        self._keeps_size = functools.cache(keeps_size)

    def rewrite(self) -> None:
        """Replaces `graph.nodes`, and extends `graph.splits`."""
        plan = self._plan
        nodes = {key: node for key, node in self._graph.nodes.items() if key not in plan.region_of}
        for key, step in plan.steps.items():
            if key not in plan.region_of and plan.is_program(key):
                nodes[key] = self._task(key, _Joined(step, [key]), [key])
        with_parts = []
        for joined in self._join_regions():
            if len(joined.outputs) == 1:
                nodes[joined.outputs[0]] = self._task(joined.outputs[0], joined, joined.outputs)
            else:
                with_parts.append(joined)
        direct_readers = {}
        for joined in with_parts:
            for key in self._find_direct(joined):
                direct_readers[key] = set(map(plan.task_of, plan.readers[key]))
        numbered = number_parts([joined.outputs for joined in with_parts], direct_readers)
        for joined, parts in zip(with_parts, numbered, strict=True):
            nodes |= self._split_task(joined, parts, direct_readers)
        self._graph.nodes = nodes

    def _join_regions(self) -> list[_Joined]:
        plan = self._plan
        compiler = Compiler()
        positions = {key: position for position, key in enumerate(plan.inputs)}
        joined = []
        for keys in plan.regions:
            outputs = sorted((key for key in keys if key in plan.readers), key=positions.__getitem__)
            steps = {key: plan.steps[key] for key in order_region(keys, plan.inputs, outputs)}
            joined.append(_Joined(compiler.join(steps, outputs), outputs))
        return joined

    def _find_direct(self, joined: _Joined) -> list[Key]:
        """The results that need no copy: those of the blocks' size, or else the partial results."""
        code = joined.step.code
        results = zip(joined.outputs, code.results, strict=True)
        large = [key for key, register in results if self._keeps_size(code, register)]
        chosen = large or filter(self._is_partial_result, joined.outputs)
        return [key for key in chosen if key not in self._plan.kept]

    def _is_partial_result(self, key: Key) -> bool:
        steps = self._plan.steps
        return all(reader in steps and steps[reader].code.combines_partials for reader in self._plan.readers[key])

    def _split_task(
        self, joined: _Joined, parts: Sequence[Key | None], direct: Collection[Key]
    ) -> Mapping[Key, GraphNode]:
        layer, *index = joined.outputs[-1]
        region = (f"fused-{layer}", *index)
        self._graph.splits[region] = {number: number for number in range(len(parts))}
        tasks = {region: self._task(region, joined, parts)}
        for number, key in enumerate(parts):
            if key is None:
                continue
            part = key
            if key not in direct:
                part = (f"part-{key[0]}", *key[1:])
                tasks[key] = Task(key, operator.getitem, List(TaskRef(part)), 0)
            tasks[part] = Task(part, operator.getitem, TaskRef(region), number)
        return tasks

    def _task(self, key: Key, joined: _Joined, parts: Sequence[Key | None]) -> GraphNode:
        step = joined.step
        registers = dict(zip(joined.outputs, step.code.results, strict=True))
        results = tuple(registers.get(part, NO_RESULT) for part in parts)
        private = tuple(registers[output] for output in joined.outputs if self._has_only_programs_as_readers(output))
        entry = step.code, results, private
        if entry not in self._programs:
            self._programs[entry] = Program(step.code.calls, results, private, self._size_min, self._compares).store()
        if step.code.is_worthwhile:
            self._graph.native.add(key)
        return Task(key, run_program, self._programs[entry], *map(TaskRef, step.inputs), *step.literals)

    def _has_only_programs_as_readers(self, key: Key) -> bool:
        # A saved result may go to a run without rules.
        is_kept = key in self._plan.kept or self._graph.saver.observes_tasks
        return not is_kept and all(map(self._plan.is_program, self._plan.readers.get(key, ())))
