"""What the tasks around an unknown function do, and how they are connected."""

from __future__ import annotations

import functools
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable

from starling._blocks.graph.preserved_inputs import call_preserves_inputs
from starling._blocks.graph.program_layers import ProgramLayer
from starling._blocks.program import Program, run_program
from starling._dask_compat.flat_tasks import FlatTask, OperandKind
from starling._dask_compat.foreign_sources import is_foreign_source
from starling._dask_compat.graphs import TASK_CLASSES, Alias
from starling._dask_compat.joins import UNEXAMINED, Facts
from starling._dask_compat.lazy_tasks import LayerTask, flatten_node
from starling._graph.graph import Key, TaskGraph, layer_of
from starling._graph.step_facts import StepFacts


class Tasks:
    """Examines a task only when it is asked for."""

    def __init__(self, graph: TaskGraph) -> None:
        self.graph = graph
        self._step_facts = StepFacts(graph)
        self._facts: dict[Key, Facts] = {}
        self.flattened: dict[Key, FlatTask] = {}
        """The examined tasks, except those of an unknown form."""

    def facts_of(self, key: Key) -> Facts:
        if key not in self._facts:
            self._facts[key] = self._examine(key)
        return self._facts[key]

    def _examine(self, key: Key) -> Facts:
        node = self.graph.nodes.get(key)
        if not isinstance(node, TASK_CLASSES) or node.block_fusion:
            return UNEXAMINED
        task = flatten_node(node)
        if task is None:
            return UNEXAMINED
        self.flattened[key] = task
        facts = self._step_facts.of_flat(key, task)
        if facts.may_change_inputs or _preserves_inputs(task):
            return facts
        return facts._replace(may_change_inputs=True)

    def reads_unknown_source(self, key: Key) -> bool:
        """For an examined task. True if it reads, and none of its values is a known source."""
        if not self.facts_of(key).reads:
            return False
        task = self.flattened[key]
        inputs = [getattr(self.graph.nodes.get(self.graph.resolve(name)), "value", None) for name in task.inputs]
        return all(map(is_foreign_source, (*task.literals, *inputs)))

    def unknown_layers(self) -> set[Hashable]:
        """One task stands for its layer. That only chooses where to look: each step of a group is examined."""
        examples = {key[0]: key for key in self.graph.nodes if type(key) is tuple and key}
        layers = set()
        for layer, key in examples.items():
            if not _is_known_program(self.graph.nodes[key]):
                facts = self.facts_of(key)
                if facts.may_change_inputs and not facts.writes:
                    layers.add(layer)
        return layers

    @functools.cached_property
    def inputs(self) -> dict[Key, Collection[Key]]:
        """The distinct inputs of each node, with aliases resolved."""
        graph = self.graph
        inputs: dict[Key, Collection[Key]] = {}
        for key, node in graph.nodes.items():
            if not isinstance(node, Alias):
                inputs[key] = set(map(graph.resolve, node.dependencies))
        return inputs

    @functools.cached_property
    def dependents(self) -> dict[Key, list[Key]]:
        dependents = defaultdict(list)
        for key, sources in self.inputs.items():
            for source in sources:
                dependents[source].append(key)
        return dependents

    @functools.cached_property
    def depths(self) -> dict[Key, int]:
        """The longest path from a root to each node. Those on a cycle, or behind one, are left out."""
        waiting = {key: sum(source in self.inputs for source in sources) for key, sources in self.inputs.items()}
        order = [key for key, count in waiting.items() if not count]
        depths = dict.fromkeys(order, 0)
        for source in order:
            for key in self.dependents[source]:
                waiting[key] -= 1
                if not waiting[key]:
                    depths[key] = depths[source] + 1
                    order.append(key)
        return depths

    @functools.cached_property
    def widths(self) -> Counter[Hashable]:
        return Counter(map(layer_of, self.inputs))


def _is_known_program(node: object) -> bool:
    """A grouped reduction has thousands of such layers, whose calls the compiler has examined already."""
    return type(node) is LayerTask and isinstance(node.layer, ProgramLayer) and node.layer.code.preserves_inputs


def _preserves_inputs(task: FlatTask) -> bool:
    for call, keywords in task.structure.calls:
        operands = map(task.structure.resolve, call)
        function, *literals = (task.literals[number] for kind, number in operands if kind == OperandKind.LITERAL)
        if function is run_program:
            preserves_inputs = all(inner.preserves_inputs for inner in Program.load(literals[0]).calls)
        else:
            preserves_inputs = call_preserves_inputs(function, len(call) - len(keywords) - 1, keywords, literals)
        if not preserves_inputs:
            return False
    return True
