"""Replaces single steps of a graph's tasks, also where Dask has fused or wrapped them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from dask._task_spec import Alias, GraphNode, Task

from starling._dask_compat.flat_tasks import EXECUTE_SUBGRAPH
from starling._dask_compat.lazy_tasks import ChainTask
from starling._dask_compat.lowered import Graph, unwrap_copy


def replace_steps(
    graph: Graph, is_function: Callable[[Any], bool], replace: Callable[[list[Task]], Sequence[Task] | None]
) -> Graph:
    """`replace` gets the calls of such a function that belong to one layer, and returns their replacements, or None to
    keep them. One task of each layer stands for all, so other layers cost little. The given graph is unchanged."""
    examples = {key[0]: node for key, node in graph.items() if type(key) is tuple and key}
    names = {name for name, node in examples.items() if any(is_function(step.func) for step in _steps_of(node))}
    if not names:
        return graph
    nodes = {key: node for key, node in graph.items() if type(key) is tuple and key and key[0] in names}
    layers: dict[tuple[Any, Any], list[Task]] = {}
    for key, node in nodes.items():
        for step in (step for step in _steps_of(node) if is_function(step.func) and type(step.key) is tuple):
            layers.setdefault((key[0], step.key[0]), []).append(step)
    new = {id(old): it for steps in layers.values() for old, it in zip(steps, replace(steps) or steps, strict=True)}
    return {**graph, **{key: _substitute(node, new) for key, node in nodes.items()}}


def with_call(task: Task, function: Callable[..., Any], *args: Any) -> Task:
    """A task with the same key and keyword arguments."""
    return Task(task.key, function, *args, **task.kwargs, _data_producer=task.data_producer)


def last_step(node: GraphNode) -> GraphNode:
    """The step that gives a task's result."""
    if type(node) is ChainTask:
        node = node.tasks[-1]
    while type(node) is Task and node.func is EXECUTE_SUBGRAPH:
        subgraph, output = node.args[:2]
        node = subgraph[output]
    return node


def without_last_step(node: Any) -> GraphNode:
    """A node that gives the only input of that step."""
    if type(node) is ChainTask:
        return ChainTask(node.key, (*node.tasks[:-1], without_last_step(node.tasks[-1])))
    if node.func is EXECUTE_SUBGRAPH:
        subgraph, output = node.args[:2]
        return with_call(node, node.func, {**subgraph, output: without_last_step(subgraph[output])}, *node.args[1:])
    (source,) = node.dependencies
    return Alias(node.key, source)


def _steps_of(node: Any) -> Iterator[Task]:
    if type(node := unwrap_copy(node)) is Task and node.func is EXECUTE_SUBGRAPH:
        for inner in node.args[0].values():
            yield from _steps_of(inner)
    elif type(node) is Task:
        yield node


def _substitute(node: Any, new: dict[int, Task]) -> Any:
    if (inner := unwrap_copy(node)) is not node:
        return with_call(node, node.func, _substitute(inner, new))
    if type(node) is Task and node.func is EXECUTE_SUBGRAPH:
        subgraph = {key: _substitute(inner, new) for key, inner in node.args[0].items()}
        return with_call(node, EXECUTE_SUBGRAPH, subgraph, *node.args[1:])
    return new.get(id(node), node)
