"""The calls of a Dask task in a canonical order, which depends neither on keys nor on the order of a subgraph."""

from __future__ import annotations

import functools
from typing import Any, NamedTuple

from dask._task_spec import NestedContainer

from starling._dask_compat import flat_tasks, lazy_tasks
from starling._dask_compat.flat_tasks import FlatCall, Operand, OperandKind, Structure


class TaskShape(NamedTuple):
    """A structure whose calls, literals and inputs are numbered in the order of their first use."""

    calls: tuple[FlatCall, ...]
    result: Operand
    literals: tuple[int, ...]
    """For each literal, its index in the flat task."""
    inputs: tuple[int, ...]


@functools.lru_cache(1024)
def shape_of(structure: Structure) -> TaskShape:
    numbers: dict[int, dict[int, int]] = {OperandKind.INPUT: {}, OperandKind.LITERAL: {}, OperandKind.CALL: {}}
    calls: list[FlatCall] = []

    def renumber(operand: Operand) -> Operand:
        kind, index = structure.resolve(operand)
        if kind == OperandKind.CALL and index not in numbers[kind]:
            operands, keywords = structure.calls[index]
            calls.append((tuple(map(renumber, operands)), keywords))
        return int(kind), numbers[kind].setdefault(index, len(numbers[kind]))

    result = renumber(structure.result)
    return TaskShape(tuple(calls), result, tuple(numbers[OperandKind.LITERAL]), tuple(numbers[OperandKind.INPUT]))


def canonical_node(node: Any) -> Any:
    """A journal knows the call of a function on one key as Dask's task, also if it is lazy."""
    is_single_call = type(node) is lazy_tasks.LayerTask and not getattr(node.layer, "takes_lists", True)
    return node.expand() if is_single_call else node


def is_subgraph(function: Any) -> bool:
    return function is flat_tasks.EXECUTE_SUBGRAPH


def is_container(function: Any) -> bool:
    """True for the function of a task that only builds a list, tuple, set or dict."""
    return function is NestedContainer.to_container


def describe_literal(literal: Any) -> Any:
    """For a literal of a layer's pattern: itself, or if it varies with the block, what determines it from the block's
    index."""
    if type(literal) is not lazy_tasks._Variable:
        return literal
    return "variable", literal.source, [[it.number] if type(it) is lazy_tasks._Axis else it for it in literal.index]
