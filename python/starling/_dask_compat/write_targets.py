"""Finds the arrays into which the tasks of a graph store blocks, also after Dask has fused and renamed those."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

from starling._dask_compat.flat_tasks import OperandKind, flatten_with_keys
from starling._dask_compat.graphs import TASK_CLASSES, DataNode
from starling._dask_compat.known_functions import Writing, record_of
from starling._dask_compat.lazy_tasks import LazyTask
from starling._dask_compat.lowered import unwrap_copy


def find_write_targets(nodes: Mapping[Any, Any]) -> Iterator[object]:
    """One task stands for its layer."""
    examples = {key[0] if type(key) is tuple and key else key: node for key, node in nodes.items()}
    for node in examples.values():
        if isinstance(node, TASK_CLASSES):
            # The task has an unknown form.
            with contextlib.suppress(ValueError):
                yield from _targets_of(node, nodes)


def _targets_of(node: Any, nodes: Mapping[Any, Any]) -> Iterator[object]:
    task, _ = flatten_with_keys(node.expand() if isinstance(node, LazyTask) else node)

    def value_of(operand: tuple[int, int]) -> object:
        kind, number = task.structure.resolve(operand)
        if kind == OperandKind.LITERAL:
            return task.literals[number]
        source = unwrap_copy(nodes.get(task.inputs[number])) if kind == OperandKind.INPUT else None
        return source.value if isinstance(source, DataNode) else None

    for operands, _ in task.structure.calls:
        record = record_of(value_of(operands[0]))
        if record is not None and record.writing is Writing.IN_PLACE and len(operands) > 2:
            yield value_of(operands[2])
