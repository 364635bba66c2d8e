"""Finds the tasks of which a worker may start a second copy if they stall. `crates/pyhost/src/speculation.rs` does so.

By default these are the tasks that read a source which is known to be safe, and call only known functions. A task that
only computes never waits, and one whose requests a worker repeats needs no copy. The annotation `speculative` decides
for any task that does not write.
"""

from __future__ import annotations

from starling._dask_compat.graphs import TASK_CLASSES, DataNode
from starling._dask_compat.known_functions import Access
from starling._dask_compat.task_access import AccessFinder, SourceFinder
from starling._declines import note_decline
from starling._graph.graph import Key, TaskGraph
from starling._graph.target import TargetCluster


def find_speculative(graph: TaskGraph, target: TargetCluster) -> None:
    """Sets `graph.speculative`."""
    choices = {graph.resolve(key): choice for key, choice in (graph.annotations.get("speculative") or {}).items()}
    common_choice = graph.options.get("speculative")
    inner_steps: set[Key] = set()
    for steps in graph.groups.values():
        inner_steps.update(steps[:-1])
    judge = _Judge(graph)
    # The first task of a layer that does not qualify spares the examination of the others.
    skipped_layers: set[object] = set()

    for key, node in graph.nodes.items():
        choice = choices.get(key, common_choice) if choices else common_choice
        # Delayed calls of one function count as a layer.
        layer = key[0] if type(key) is tuple and key else id(getattr(node, "func", None))
        if choice is None and layer in skipped_layers:
            continue
        if key in inner_steps or key in graph.actors or not isinstance(node, TASK_CLASSES):
            continue
        if choice is not None:
            if choice and not judge.writes(key):
                graph.speculative.add(graph.task_key(key))
            elif choice:
                note_decline("the task writes", key)
        elif judge.is_safe_read(key):
            graph.speculative.add(graph.task_key(key))
        else:
            skipped_layers.add(layer)


class _Judge:
    """Examines a task with all the steps that are fused into it."""

    def __init__(self, graph: TaskGraph) -> None:
        self._graph = graph
        self._accesses = AccessFinder()
        self._sources = SourceFinder()
        self._with_resources = set(map(graph.resolve, graph.annotations.get("resources") or ()))

    def writes(self, key: Key) -> bool:
        steps = self._graph.groups.get(key) or [key]
        return any(self._accesses.of_task(self._graph.nodes[step]) is Access.WRITES for step in steps)

    def is_safe_read(self, key: Key) -> bool:
        graph = self._graph
        # A copy would exceed them.
        if graph.options.get("resources") or key in self._with_resources:
            return False
        steps = graph.groups.get(key) or [key]
        inputs: set[Key] = set()
        for step in steps:
            inputs.update(map(graph.resolve, graph.nodes[step].dependencies))
        accesses = []
        for input_key in inputs.difference(steps):
            node = graph.nodes.get(input_key)
            # The result of another task may be any source.
            if not isinstance(node, DataNode):
                return False
            accesses.append(self._sources.of_value(node.value))
        accesses += [self._sources.of_task(graph.nodes[step]) for step in steps]
        return max(accesses) is Access.READS
