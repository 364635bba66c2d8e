"""Finds and replaces the calls within a task: the steps of its subgraph, and the tasks among its arguments.

Dask nests a read in another call if it selects a series, or fuses files.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Any

from dask._task_spec import List, Task, TaskRef

from starling._dask_compat.flat_tasks import EXECUTE_SUBGRAPH
from starling._dask_compat.fused_tasks import with_call
from starling._dask_compat.lazy_tasks import ChainTask
from starling._dask_compat.lowered import Graph


def find_calls(node: Any, is_function: Callable[[Any], bool]) -> Iterator[Task]:
    if type(node) not in (Task, List):
        return
    if is_function(node.func):
        yield node
        return
    for inner in node.args[0].values() if node.func is EXECUTE_SUBGRAPH else node.args:
        yield from find_calls(inner, is_function)


def find_partials(graph: Graph) -> list[tuple[Any, Task]]:
    """All calls of a `functools.partial` in a graph of any collections, each with the key of its task.

    This visits every task, so it calls no function for one.
    """
    found = []
    for key, node in graph.items():
        pending = [node]
        while pending:
            call = pending.pop()
            kind = type(call)
            if kind is ChainTask:
                pending += call.tasks
            elif kind is Task or kind is List:
                if type(call.func) is functools.partial:
                    found.append((key, call))
                pending += call.args[0].values() if call.func is EXECUTE_SUBGRAPH else call.args
    return found


def replace_calls(node: Any, replacements: dict[int, Task]) -> Any:
    """A copy in which calls are replaced by their `id`, or the node itself if it has none. A replacement may depend on
    further keys."""
    if type(node) is ChainTask:
        return ChainTask(node.key, tuple(replace_calls(task, replacements) for task in node.tasks))
    if id(node) in replacements or type(node) not in (Task, List):
        return replacements.get(id(node), node)
    if node.func is EXECUTE_SUBGRAPH:
        return _replace_in_subgraph(node, replacements)
    args = [replace_calls(item, replacements) for item in node.args]
    if all(new is old for new, old in zip(args, node.args, strict=True)):
        return node
    return List(args) if type(node) is List else with_call(node, node.func, *args)


def _replace_in_subgraph(node: Task, replacements: dict[int, Task]) -> Task:
    old_steps, output, input_keys, *inputs = node.args
    steps = {key: replace_calls(step, replacements) for key, step in old_steps.items()}
    new_keys = []
    for key, step in steps.items():
        if step is not old_steps[key]:
            new_keys += step.dependencies - old_steps[key].dependencies
    if all(step is old_steps[key] for key, step in steps.items()):
        return node
    return with_call(node, node.func, steps, output, (*input_keys, *new_keys), *inputs, *map(TaskRef, new_keys))
