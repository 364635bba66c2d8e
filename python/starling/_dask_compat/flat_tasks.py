"""Flattens a Dask task, with its nested tasks and subgraphs, into a list of function calls.

The tasks of one layer have the same calls, and differ only in their inputs and in a few literals. So the client can
send the rest once, and a worker need not order a subgraph for each task.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dask import _task_spec
from dask._task_spec import Alias, DataNode, GraphNode, Task, TaskRef
from dask.order import order

EXECUTE_SUBGRAPH: Final[Any] = getattr(_task_spec, "_execute_subgraph", object())
_NODE_CLASSES: Final = (GraphNode, TaskRef)
_INDEX_CLASSES: Final = (tuple, int, slice)
_SINGLE_CALL_ARGUMENTS_MAX: Final = 6
"""The limit on arguments bounds the number of cached structures."""


class OperandKind(enum.IntEnum):
    """What an operand refers to."""

    INPUT = 0
    LITERAL = 1
    CALL = 2
    BINDING = 3


_INPUT, _LITERAL, _CALL, _BINDING = map(int, OperandKind)

Operand: TypeAlias = tuple[int, int]
"""A :class:`OperandKind`, and an index among the values of that kind."""
FlatCall: TypeAlias = tuple[tuple[Operand, ...], tuple[str, ...]]
"""The function followed by its arguments, and the keywords of the last arguments."""
_Scope: TypeAlias = dict[Any, Any] | None
"""The operand of each key in a subgraph. That of an argument is a list of its node and scope until it is first used."""


class Structure(NamedTuple):
    """What a task does, without its literals and the keys of its inputs."""

    calls: tuple[FlatCall, ...]
    bindings: tuple[Operand, ...]
    """The value of each key of a subgraph."""
    result: Operand

    def resolve(self, operand: Operand) -> Operand:
        """The operand at the end of a chain of bindings."""
        while operand[0] == _BINDING:
            operand = self.bindings[operand[1]]
        return operand

    def call_order(self) -> Sequence[int]:
        """The indices of the calls, in the order in which Dask would run them."""
        return _order_calls(self) if self.bindings else range(len(self.calls))


@functools.lru_cache(256)
def _order_calls(structure: Structure) -> tuple[int, ...]:
    graph = {}
    for index, (operands, _) in enumerate(structure.calls):
        sources = [TaskRef(("call", at)) for kind, at in map(structure.resolve, operands) if kind == _CALL]
        graph["call", index] = Task(("call", index), print, *sources)
    priorities: Any = order(graph)
    return tuple(sorted(range(len(structure.calls)), key=lambda index: priorities["call", index]))


class FlatTask(NamedTuple):
    structure: Structure
    literals: list[Any]
    """The functions, and the arguments that are not results of other tasks."""
    inputs: tuple[Any, ...]
    """The keys of the dependencies."""


@dataclasses.dataclass(slots=True, eq=False)
class Pattern:
    """What several tasks have in common."""

    example: FlatTask
    variables: tuple[int, ...] = ()
    """The indices of the literals that differ between the tasks."""
    are_variables_immutable: bool = True


def flatten_task(node: GraphNode) -> FlatTask | None:
    """`None` if the task takes a future, or has a node of an unknown class."""
    try:
        task, _ = flatten_with_keys(node, accepts_futures=False)
    except ValueError:
        return None
    return task if len(task.inputs) == len(node.dependencies) else None


def flatten_with_keys(node: GraphNode, accepts_futures: bool = True) -> tuple[FlatTask, list[GraphNode]]:
    """Also returns the nodes that Dask has fused into the task. With `accepts_futures`, a future counts as an input.

    Raises `ValueError` if the task has an unknown form.
    """
    if type(node) is Task and not node.kwargs and (task := _flatten_single_call(node)) is not None:
        return task, []
    flattener = _Flattener(accepts_futures)
    try:
        result = flattener.add(node, None)
    except (KeyError, RecursionError) as error:
        raise ValueError("the task has an unknown form") from error
    structure = Structure(tuple(flattener.calls), tuple(flattener.bindings), result)
    return FlatTask(structure, flattener.literals, tuple(flattener.inputs)), flattener.fused_nodes


def _flatten_single_call(task: Task) -> FlatTask | None:
    """What `_Flattener` gives, in half the time, for a call on distinct keys and indices. Most of the tasks that slice,
    shuffle or rechunk an array are such."""
    literals = [task.func]
    inputs = []
    kinds = []
    for argument in task.args:
        if type(argument) in _INDEX_CLASSES:
            literals.append(argument)
            kinds.append(_LITERAL)
        elif type(argument) is TaskRef or type(argument) is Alias:
            inputs.append(argument.key if type(argument) is TaskRef else argument.target)
            kinds.append(_INPUT)
        else:
            return None
    if len(inputs) != len(task.dependencies) or len(kinds) > _SINGLE_CALL_ARGUMENTS_MAX:
        return None
    return FlatTask(_structure_of_call(tuple(kinds)), literals, tuple(inputs))


@functools.cache
def _structure_of_call(kinds: tuple[int, ...]) -> Structure:
    """`kinds` has that of each argument."""
    counts = {_INPUT: 0, _LITERAL: 0}
    operands = []
    for kind in _LITERAL, *kinds:
        operands.append((kind, counts[kind]))
        counts[kind] += 1
    return Structure(calls=((tuple(operands), ()),), bindings=(), result=(_CALL, 0))


class _Flattener:
    __slots__ = ("_accepts_futures", "bindings", "calls", "fused_nodes", "inputs", "literals")

    def __init__(self, accepts_futures: bool) -> None:
        self._accepts_futures = accepts_futures
        self.fused_nodes: list[GraphNode] = []
        self.inputs: dict[Any, int] = {}
        self.literals: list[Any] = []
        self.calls: list[FlatCall] = []
        self.bindings: list[Any] = []

    def add(self, value: Any, scope: _Scope) -> Operand:
        if isinstance(value, _NODE_CLASSES):
            kind: Any = type(value)
            if kind is TaskRef or (self._accepts_futures and isinstance(value, TaskRef)):
                return self._add_reference(value.key, scope)
            if kind is Alias:
                return self._add_reference(value.target, scope)
            if kind.__call__ is Task.__call__:
                return self._add_task(value, scope)
            if kind is not DataNode:
                raise ValueError("the task has a node of an unknown class")
            value = value.value
        self.literals.append(value)
        return _LITERAL, len(self.literals) - 1

    def _add_reference(self, key: Any, scope: _Scope) -> Operand:
        if scope is None:
            return _INPUT, self.inputs.setdefault(key, len(self.inputs))
        if type(scope[key]) is list:
            scope[key] = self.add(*scope[key])
        operand: Operand = scope[key]
        return operand

    def _add_task(self, task: Any, scope: _Scope) -> Operand:
        args, kwargs = task.args, task.kwargs
        if task.func is EXECUTE_SUBGRAPH and not kwargs and tuple(map(type, args[:3:2])) == (dict, tuple):
            return self._add_subgraph(scope, *args)
        literals = self.literals
        operands = [(_LITERAL, len(literals))]
        literals.append(task.func)
        for argument in (*args, *kwargs.values()) if kwargs else args:
            if type(argument) is TaskRef:
                operands.append(self._add_reference(argument.key, scope))
            elif type(argument) is Alias:
                operands.append(self._add_reference(argument.target, scope))
            elif isinstance(argument, _NODE_CLASSES):
                operands.append(self.add(argument, scope))
            else:
                operands.append((_LITERAL, len(literals)))
                literals.append(argument)
        self.calls.append((tuple(operands), tuple(kwargs)))
        return _CALL, len(self.calls) - 1

    def _add_subgraph(self, outer: _Scope, nodes: dict[Any, Any], output: Any, names: Any, *arguments: Any) -> Operand:
        self.fused_nodes += nodes.values()
        # The nodes are in no particular order, so each gets a binding before any is visited.
        first = len(self.bindings)
        self.bindings += [None] * len(nodes)
        scope: dict[Any, Any] = {key: (_BINDING, index) for index, key in enumerate(nodes, first)}
        for name, argument in zip(names, arguments, strict=False):
            scope[name] = [argument, outer]
        for index, node in enumerate(nodes.values(), first):
            self.bindings[index] = self.add(node, scope)
        return self._add_reference(output, scope)
