"""Decides which tasks of arrays run as one.

With fusion, each future has an outcome, and each store gets writes, that it could have had without fusion. So only
tasks that the same futures need are joined, and none that writes or has an unknown function.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Collection, Hashable, Mapping

from starling._blocks.graph.batching import batch_remote_reads
from starling._blocks.graph.code import Compiler, Step
from starling._blocks.graph.hoisting import hoist_invariants
from starling._blocks.graph.ordering import order_by_depth
from starling._blocks.graph.outcomes import find_borders, number_outcomes
from starling._blocks.graph.regions import find_regions
from starling._dask_compat.graphs import TASK_CLASSES, Alias, DataNode
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._graph.graph import Key, TaskGraph
from starling._graph.splitting import selection_of


@dataclasses.dataclass(frozen=True)
class FusionPlan:
    steps: Mapping[Key, Step]
    """The tasks whose form is known."""
    inputs: Mapping[Key, list[Key]]
    """The distinct inputs of all tasks, without values and futures. Each task comes after its inputs."""
    hoisted: set[Key]
    """The new tasks for what several others share."""
    kept: set[Key]
    """The tasks whose results are needed by themselves."""
    regions: list[list[Key]]
    """The tasks that run as one."""

    @functools.cached_property
    def region_of(self) -> dict[Key, int]:
        numbers: dict[Key, int] = {}
        for number, keys in enumerate(self.regions):
            numbers.update(dict.fromkeys(keys, number))
        return numbers

    @functools.cached_property
    def readers(self) -> dict[Key, list[Key]]:
        """For each result that leaves its task or region, the tasks that take it."""
        readers: dict[Key, list[Key]] = {key: [] for key in self.kept}
        for key, sources in self.inputs.items():
            for source in sources:
                if self.task_of(source) != self.task_of(key):
                    readers.setdefault(source, []).append(key)
        return readers

    def task_of(self, key: Key) -> Hashable:
        """Equal for the keys of one region."""
        return self.region_of.get(key, (key,))

    def is_program(self, key: Key) -> bool:
        """False for a task that stays as Dask has made it."""
        step = self.steps.get(key)
        if step is None:
            return False
        return key in self.region_of or step.code.is_worthwhile or not self.hoisted.isdisjoint((key, *step.inputs))


def plan_fusion(graph: TaskGraph, fusible: Collection[Key], count_threads: Callable[[], int] | None) -> FusionPlan:
    """Only the `fusible` tasks may run as a part of another. Without `count_threads`, reads are not batched."""
    steps = _compile_tasks(graph)
    inputs = _find_inputs(graph, steps)
    outcomes = number_outcomes(inputs, graph.outputs) if graph.has_separate_outcomes else {}
    known = [key for key, step in steps.items() if step.code.is_known and key in fusible]
    hoisted = set(hoist_invariants(steps, known, outcomes))
    if hoisted:
        inputs = _find_inputs(graph, steps)
    kept = {*graph.outputs, *graph.splits, *graph.retained, *hoisted}
    # The retry of a region would repeat its write, or read what that has already changed.
    mergeable = {key: steps[key] for key in known if not steps[key].code.writes}
    if graph.has_retries:
        mergeable = {key: step for key, step in mergeable.items() if _has_repeatable_reads(graph, step)}
    regions = find_regions(inputs, mergeable, kept | find_borders(inputs, outcomes), graph.block_bytes // 4)
    if count_threads is not None:
        regions = batch_remote_reads(graph, regions, inputs, mergeable, outcomes, count_threads)
    return FusionPlan(steps, inputs, hoisted, kept, regions)


def _has_repeatable_reads(graph: TaskGraph, step: Step) -> bool:
    for read in step.code.reads:
        source = step.known_values(graph)[read.operands[1]]
        if class_name(source) != "numpy.ndarray" and repeat_for(source) is Repeat.NOTHING:
            return False
    return True


def _compile_tasks(graph: TaskGraph) -> dict[Key, Step]:
    compiler = Compiler()
    aliases = {key: graph.resolve(key) for key, node in graph.nodes.items() if isinstance(node, Alias)}
    steps = {}
    for key, node in graph.nodes.items():
        if not isinstance(node, TASK_CLASSES) or node.block_fusion or key in graph.actors:
            continue
        selection = selection_of(node) if graph.splits else None
        if selection and graph.resolve(selection[0]) in graph.splits:
            # It stands for a part of an output, and never runs.
            continue
        step = compiler.compile(node)
        if step is not None:
            steps[key] = Step(step.code, [aliases.get(name, name) for name in step.inputs], step.literals)
    return steps


def _find_inputs(graph: TaskGraph, steps: Mapping[Key, Step]) -> dict[Key, list[Key]]:
    tasks = {key: None for key, node in graph.nodes.items() if not isinstance(node, (Alias, DataNode))}
    tasks.update(dict.fromkeys(steps))
    inputs = {}
    for key in tasks:
        names = steps[key].inputs if key in steps else map(graph.resolve, graph.nodes[key].dependencies)
        inputs[key] = [name for name in dict.fromkeys(names) if name in tasks]
    return order_by_depth(inputs)
