"""Task fusion: groups tasks to run as the steps of a single task, so that intermediate results stay in the process.

Output sizes are unknown, so only a group's first step may have external inputs. The group then runs where and when that
step would, and transfers no additional data.

A retry repeats all steps, so `may_join` decides which may be joined.
"""

from __future__ import annotations

import functools
import itertools
import operator
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from dask import config

from starling._dask_compat.graphs import TASK_CLASSES, Alias
from starling._dask_compat.joins import Join
from starling._dask_compat.lazy_tasks import BatchTask
from starling._declines import note_decline
from starling._graph.graph import PLACEMENT_OPTIONS, STEP_OPTIONS, TaskGraph
from starling._graph.step_facts import StepFacts
from starling._graph.target import TargetCluster

_STEPS_MAX: Final = 16
"""The maximum number of steps per group. If its process dies, all of them are recomputed."""
_BRANCHES_MAX: Final = 4
"""The maximum fan-in of a step. Its inputs are held in memory, and cannot be spilled."""
_TASKS_PER_THREAD_MIN: Final = 8
"""Fusing branches serializes them, so it requires that the layer still has this many tasks per thread."""


def is_fusion_active() -> bool:
    return config.get("optimization.fuse.active", None) is not False


def fusible_keys(graph: TaskGraph, target: TargetCluster) -> set[Any]:
    """The tasks that may be merged with any other of them."""
    fusible, own_options = _find_fusible(graph, target)
    return fusible - own_options.keys() if own_options else fusible


def _find_fusible(graph: TaskGraph, target: TargetCluster) -> tuple[set[Any], dict[Any, Any]]:
    """The tasks of arrays, frames and bags that may run anywhere, and the step options of those whose annotations
    differ from the call's options. Delayed calls, whose keys are strings, are never fused."""
    if target.session.keys.are_sent:
        note_decline("a plugin observes each key")
        return set(), {}
    if not is_fusion_active():
        note_decline("optimization.fuse.active is false")
        return set(), {}
    blocks = {key for key, node in graph.nodes.items() if type(key) is tuple and key and isinstance(node, TASK_CLASSES)}
    if not (graph.annotations or graph.actors):
        return blocks, {}
    placed = graph.actors.union(*(graph.annotations.get(name) or () for name in PLACEMENT_OPTIONS))
    blocks.difference_update(map(graph.resolve, placed))
    own_options: dict[Any, Any] = {}
    for name in STEP_OPTIONS:
        for key, value in (graph.annotations.get(name) or {}).items():
            if value != graph.options.get(name):
                own_options.setdefault(graph.resolve(key), {})[name] = value
    return blocks, own_options


def fuse_tasks(graph: TaskGraph, target: TargetCluster) -> None:
    """Sets `graph.groups`."""
    fusible, own_options = _find_fusible(graph, target)
    if not fusible:
        return
    inputs = _inputs_of_tasks(graph)
    with_parts = graph.splits.keys() | graph.exchanges.keys()
    fusible -= {key for key, sources in inputs.items() if len(sources) == 1 and next(iter(sources)) in with_parts}
    fusible -= {key for key, node in graph.nodes.items() if type(node) is BatchTask}
    ends = graph.outputs | graph.checkpoints | graph.chain_ends
    if own_options:
        # A group ends where the options change.
        for key, sources in inputs.items():
            ends.update(source for source in sources if own_options.get(source) != own_options.get(key))
    count_threads = functools.cache(target.expected_threads)
    graph.groups = find_groups(inputs, fusible, ends, count_threads, StepFacts(graph).may_join)


def _inputs_of_tasks(graph: TaskGraph) -> dict[Any, Collection[Any]]:
    """The distinct inputs of each task with aliases resolved, in the graph's order."""
    aliases = {key for key, node in graph.nodes.items() if isinstance(node, Alias)}
    inputs: dict[Any, Collection[Any]] = {}
    for key, node in zip(graph.order, map(graph.nodes.get, graph.order), strict=True):
        if node is not None and not isinstance(node, Alias):
            names = node.dependencies
            inputs[key] = tuple(set(map(graph.resolve, names))) if aliases and not aliases.isdisjoint(names) else names
    return inputs


def find_groups(
    inputs: Mapping[Any, Collection[Any]],
    fusible: set[Any],
    wanted: Collection[Any],
    count_threads: Callable[[], int],
    may_join: Callable[[list[Any], Any, Join], object] = lambda steps, key, join: True,
) -> dict[Any, list[Any]]:
    """The steps of each group in order, by the key of the last.

    `inputs` has the distinct inputs of every task, in an order in which the tasks can run. The `fusible` keys are
    tuples that begin with the name of their layer.
    """
    dependent_counts = Counter(itertools.chain.from_iterable(inputs.values()))
    widths = Counter(map(operator.itemgetter(0), fusible))
    groups: dict[Any, list[Any]] = {}

    def is_private(key: Any) -> bool:
        return key in fusible and dependent_counts[key] == 1 and key not in wanted

    def is_chain_from_root(steps: list[Any]) -> bool:
        return not inputs[steps[0]] and (len(steps) == 1 or all(len(inputs[step]) == 1 for step in steps[1:]))

    def is_wide(layer: Any) -> bool:
        threads = widths[layer] // _TASKS_PER_THREAD_MIN
        return threads > 0 and threads >= count_threads()

    for key, sources in inputs.items():
        if not 0 < len(sources) <= _BRANCHES_MAX or key not in fusible or not all(map(is_private, sources)):
            continue
        branches = [groups.get(source, [source]) for source in sources]
        steps = [step for branch in branches for step in branch]
        if len(steps) >= _STEPS_MAX:
            continue
        is_worthwhile = len(branches) == 1 or (all(map(is_chain_from_root, branches)) and is_wide(key[0]))
        if is_worthwhile and may_join(steps, key, Join.CHAIN if len(branches) == 1 else Join.BRANCHES):
            for source in sources:
                groups.pop(source, None)
            groups[key] = [*steps, key]
    return groups
