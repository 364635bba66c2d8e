"""Finds out whether a graph writes a remote Zarr array that it also reads. A worker cannot see its pending writes."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from starling._dask_compat import remote_access
from starling._dask_compat.flat_tasks import OperandKind, flatten_with_keys
from starling._dask_compat.graphs import TASK_CLASSES, DataNode
from starling._dask_compat.known_functions import CallRole, Writing, record_of
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask, LazyTask, flatten_node
from starling._graph.graph import TaskGraph


def updates_remote_array(graph: TaskGraph) -> bool:
    """One task stands for its layer."""
    examples = {key[0]: node for key, node in graph.nodes.items() if type(key) is tuple and key}
    # Dask's name for its writers spares other graphs the search.
    if not any("store" in str(name) for name in examples):
        return False
    accesses: set[tuple[str | None, bool]] = set()
    for node in examples.values():
        if isinstance(node, TASK_CLASSES):
            # The task or its source has an unknown form.
            with contextlib.suppress(AttributeError, LookupError, ValueError):
                accesses.update(_accesses_of(graph, node))
    # The tasks of a concatenation read several arrays, so one example does not show them all.
    for key, node in graph.nodes.items():
        if type(key) is str and key.startswith("original-") and isinstance(node, DataNode):
            with contextlib.suppress(AttributeError, LookupError, ValueError):
                accesses.add((remote_access.remote_array_of(node.value), False))
    return any(array and (array, False) in accesses for array, writes in accesses if writes)


def _accesses_of(graph: TaskGraph, node: Any) -> Iterator[tuple[str | None, bool]]:
    """Each array, and whether it is written."""
    if type(node) is ChainTask and all(type(step) is LayerTask for step in node.tasks):
        for step in node.tasks:
            yield from _accesses_of(graph, step)
        return
    task = flatten_node(node) or flatten_with_keys(node.expand() if isinstance(node, LazyTask) else node)[0]

    def value_of(operand: tuple[int, int]) -> Any:
        kind, number = task.structure.resolve(operand)
        if kind == OperandKind.LITERAL:
            return task.literals[number]
        source = graph.nodes.get(graph.resolve(task.inputs[number])) if kind == OperandKind.INPUT else None
        return source.value if isinstance(source, DataNode) else None

    for operands, _ in task.structure.calls:
        record = record_of(value_of(operands[0]))
        if record is not None and record.role is CallRole.READS_BLOCK:
            yield remote_access.remote_array_of(value_of(operands[1])), False
        elif record is not None and record.writing is Writing.IN_PLACE:
            yield remote_access.remote_array_of(value_of(operands[2])), True
