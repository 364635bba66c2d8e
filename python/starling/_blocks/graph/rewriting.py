"""Replaces the tasks of arrays by programs."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

from starling._blocks.graph.batching import batch_remote_reads
from starling._blocks.graph.code import Code, Compiler, Step
from starling._blocks.graph.hoisting import hoist_invariants
from starling._blocks.graph.ordering import order_by_depth, order_region
from starling._blocks.graph.outputs import keeps_size, number_parts
from starling._blocks.graph.regions import combines_partials, find_regions
from starling._blocks.program import Program, run_program
from starling._dask_compat.graphs import TASK_CLASSES, Alias, DataNode, GraphNode, List, Task, TaskRef
from starling._graph.graph import Key, TaskGraph
from starling._graph.splitting import selection_of


def compile_tasks(graph: TaskGraph, compiler: Compiler) -> Iterator[tuple[Key, Step]]:
    """Leaves out the tasks that never run, since they stand for the parts of an output."""
    aliases = {key: graph.resolve(key) for key, node in graph.nodes.items() if isinstance(node, Alias)}
    for key, node in graph.nodes.items():
        if not isinstance(node, TASK_CLASSES) or node.block_fusion:
            continue
        is_part = graph.splits and (selection := selection_of(node)) and graph.resolve(selection[0]) in graph.splits
        if not is_part and key not in graph.actors and (step := compiler.compile(node)) is not None:
            yield key, Step(step.code, [aliases.get(it, it) for it in step.inputs], step.literals)


class Rewriter:
    """Only the `fusible` tasks may run as a part of another. Without `count_threads`, reads are not batched."""

    def __init__(
        self,
        graph: TaskGraph,
        fusible: Collection[Key],
        size_min: int,
        compares: bool,
        count_threads: Callable[[], int] | None = None,
    ) -> None:
        self._graph, self._options, self._compiler = graph, (size_min, compares), Compiler()
        self._programs: dict[Any, Program] = {}
        self._keeps_size = functools.cache(keeps_size)
        steps = self._steps = dict(compile_tasks(graph, self._compiler))
        pure = [key for key, step in steps.items() if step.code.is_pure and key in fusible]
        self._hoisted = set(hoist_invariants(steps, pure))
        self._inputs = order_by_depth(self._find_inputs())
        self._kept = {*graph.outputs, *graph.splits, *graph.retained, *self._hoisted}
        mergeable = {key: steps[key] for key in pure}
        self.regions = find_regions(self._inputs, mergeable, self._kept, graph.block_bytes // 4)
        if count_threads is not None:
            self.regions = batch_remote_reads(graph, self.regions, self._inputs, mergeable, count_threads)
        self._region_of = {key: number for number, keys in enumerate(self.regions) for key in keys}
        # For each result that leaves its task or region, the tasks that take it.
        self._readers: dict[Key, list[Key]] = {key: [] for key in self._kept}
        for key, own in self._inputs.items():
            for source in own:
                if self._task_of(source) != self._task_of(key):
                    self._readers.setdefault(source, []).append(key)

    def _find_inputs(self) -> dict[Key, list[Key]]:
        """The distinct inputs of each task, without values and futures."""
        graph, steps = self._graph, self._steps
        keys = {key: None for key, node in graph.nodes.items() if not isinstance(node, (Alias, DataNode))} | steps
        names = (steps[it].inputs if it in steps else map(graph.resolve, graph.nodes[it].dependencies) for it in keys)
        return {key: [it for it in dict.fromkeys(own) if it in keys] for key, own in zip(keys, names, strict=True)}

    def _task_of(self, key: Key) -> Any:
        return self._region_of.get(key, key)

    def _is_program(self, key: Key) -> bool:
        if (step := self._steps.get(key)) is None:
            return False
        return key in self._region_of or step.code.is_worthwhile or not self._hoisted.isdisjoint((key, *step.inputs))

    def rewrite(self) -> None:
        """Replaces `graph.nodes`, and extends `graph.splits`."""
        nodes = {key: node for key, node in self._graph.nodes.items() if key not in self._region_of}
        for key, step in self._steps.items():
            if key not in self._region_of and self._is_program(key):
                nodes[key] = self._task(key, step, [key], [key])
        positions = {key: position for position, key in enumerate(self._inputs)}
        several: list[tuple[list[Key], Step]] = []
        for keys in self.regions:
            outputs = sorted((key for key in keys if key in self._readers), key=positions.__getitem__)
            step = self._compiler.join(
                {it: self._steps[it] for it in order_region(keys, self._inputs, outputs)}, outputs
            )
            if len(outputs) == 1:
                nodes[outputs[0]] = self._task(outputs[0], step, outputs, outputs)
            else:
                several.append((outputs, step))
        direct = {key: {*map(self._task_of, self._readers[key])} for it in several for key in self._find_direct(*it)}
        for (outputs, step), parts in zip(several, number_parts([it for it, _ in several], direct), strict=True):
            nodes |= self._split_task(step, outputs, parts, direct)
        self._graph.nodes = nodes

    def _find_direct(self, outputs: Sequence[Key], step: Step) -> list[Key]:
        """The results that need no copy: those of the blocks' size, or else the partial results."""
        large = [key for key, at in zip(outputs, step.code.results, strict=True) if self._keeps_size(step.code, at)]
        chosen = large or [
            key
            for key in outputs
            if all(it in self._steps and combines_partials(self._steps[it]) for it in self._readers[key])
        ]
        return [key for key in chosen if key not in self._kept]

    def _split_task(
        self, step: Step, outputs: Sequence[Key], parts: Sequence[Key | None], direct: Collection[Key]
    ) -> Mapping[Key, GraphNode]:
        region = (f"fused-{outputs[-1][0]}", *outputs[-1][1:])
        self._graph.splits[region] = {number: number for number in range(len(parts))}
        tasks = {region: self._task(region, step, outputs, parts)}
        for number, key in enumerate(parts):
            if key is not None:
                part = key if key in direct else (f"part-{key[0]}", *key[1:])
                tasks[key] = Task(key, operator.getitem, List(TaskRef(part)), 0)
                tasks[part] = Task(part, operator.getitem, TaskRef(region), number)
        return tasks

    def _task(self, key: Key, step: Step, outputs: Sequence[Key], parts: Sequence[Key | None]) -> GraphNode:
        registers = dict(zip(outputs, step.code.results, strict=True))
        results = tuple(registers.get(it, -1) for it in parts)
        private = tuple(registers[it] for it in outputs if self._has_only_programs_as_readers(it))
        entry: tuple[Code, Any, Any] = step.code, results, private
        if (program := self._programs.get(entry)) is None:
            program = self._programs[entry] = step.code.calls, results, private, *self._options
        if step.code.is_worthwhile:
            self._graph.native.add(key)
        return Task(key, run_program, program, *map(TaskRef, step.inputs), *step.literals)

    def _has_only_programs_as_readers(self, key: Key) -> bool:
        # A saved result may go to a run without rules.
        is_kept = key in self._kept or self._graph.saver.observes_tasks
        return not is_kept and all(map(self._is_program, self._readers.get(key, ())))
