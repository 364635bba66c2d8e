"""Splits task outputs whose dependents each select only an item or slice, as in shuffles and rechunks.

A dependent then fetches only its own part, and the tasks that select the items never run.
"""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable
from typing import Any

from starling._dask_compat.graphs import TASK_CLASSES, Alias, GraphNode, TaskRef
from starling._dask_compat.graphs import Task as DaskTask
from starling._graph.graph import Item, Key, TaskGraph
from starling._graph.target import TargetCluster


def split_outputs(graph: TaskGraph, target: TargetCluster) -> None:
    """Finds the tasks whose dependents all select items, and numbers the parts."""
    selected: dict[Key, set[Item]] = {}
    others = []
    for node in graph.nodes.values():
        if (selection := selection_of(node)) is not None:
            selected.setdefault(graph.resolve(selection[0]), set()).add(selection[1])
        elif not isinstance(node, Alias):
            others.append(node)
    # An output that some task needs as a whole is not split.
    for node in others if selected else ():
        for name in node.dependencies:
            selected.pop(graph.resolve(name), None)
    graph.splits = {
        key: {item: part for part, item in enumerate(sorted(items, key=lambda item: (type(item) is int, item)))}
        for key, items in selected.items()
        if len(items) > 1
        and key not in graph.outputs
        and is_splittable(graph.nodes.get(key))
        and not graph.saver.is_saved_whole(key)
    }
    graph.splits.update((key, parts) for key, parts in graph.retained.items() if parts is not None)


def selection_of(node: GraphNode) -> tuple[Key, Item] | None:
    """The source and the item, if the task only selects an item of another task's output."""
    if not isinstance(node, DaskTask) or len(node.args) != 2 or len(node.dependencies) != 1:
        return None
    (key,), (source, index) = node.dependencies, node.args
    if not isinstance(source, (Alias, TaskRef)):
        return None
    if node.func is operator.getitem and type(index) is int:
        return key, index
    if type(index) is tuple and _is_array_getitem(node.func) and all(map(_is_range, index)):
        return key, tuple((axis.start, axis.stop) for axis in index)
    return None


def is_splittable(node: GraphNode | None) -> bool:
    # A selection may become a part itself, and parts have no parts.
    return isinstance(node, TASK_CLASSES) and selection_of(node) is None


def _is_array_getitem(function: Callable[..., Any]) -> bool:
    # Without this module there are no arrays, and perhaps no NumPy.
    chunk = sys.modules.get("dask.array.chunk")
    return chunk is not None and function is chunk.getitem


def _is_range(index: Any) -> bool:
    return type(index) is slice and type(index.start) is type(index.stop) is int and index.step is None
