"""Represents all regions that run the same program as one layer of lazy tasks.

Building a `Task` with its literals for each region of a large graph would cost the client time and memory. A lazy task
holds only its key and its dependencies, and its literals are built when it is sent.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Final

from starling._blocks.graph.code import TaskCode
from starling._blocks.graph.forms import CompiledLayer, Form
from starling._blocks.graph.table import TaskTable
from starling._blocks.program import StoredProgram, run_program
from starling._dask_compat.flat_tasks import FlatTask, OperandKind, Pattern, Structure
from starling._dask_compat.graphs import GraphNode, Task, TaskRef
from starling._dask_compat.lazy_tasks import LayerTask
from starling._graph.graph import Key

_LEADING_LITERALS: Final = 2
"""`run_program` and the program precede the literals of the code."""


class ProgramLayer(CompiledLayer):
    """Regions whose tasks have the same forms, and are connected in the same way."""

    function = run_program

    def __init__(self, table: TaskTable, code: TaskCode, program: StoredProgram, parts: Sequence[Form]) -> None:
        self.table = table
        self.code = code
        self.program = program
        self.members: dict[Key, Sequence[int]] = {}
        self._parts = parts

    def add(self, key: Key, members: Sequence[int], inputs: Sequence[int]) -> LayerTask:
        self.members[key] = members
        return LayerTask(key, tuple(map(self.table.key_of, inputs)), self)

    @functools.cached_property
    def form(self) -> Form:
        form = Form(self.code, ())
        form.adopt(self._parts)
        return form

    @functools.cached_property
    def pattern(self) -> Pattern:
        structure = _structure_of_call(self.code.input_count, self.code.literal_count)
        literals = [run_program, self.program, *self.form.example]
        example = FlatTask(structure, literals, tuple(range(self.code.input_count)))
        variables = tuple(_LEADING_LITERALS + at for at in sorted(self.form.variables))
        return Pattern(example, variables, self.form.are_variables_immutable)

    def variables(self, key: Key) -> tuple[Any, ...]:
        literals = self.literals_of(key)
        return tuple([literals[at - _LEADING_LITERALS] for at in self.pattern.variables])

    def expand(self, key: Key, dependencies: Sequence[Key]) -> GraphNode:
        return Task(key, run_program, self.program, *map(TaskRef, dependencies), *self.literals_of(key))

    def literals_of(self, key: Key) -> list[object]:
        literals: list[object] = []
        for task, part in zip(self.members[key], self._parts, strict=True):
            literals += self.table.literals_of(task) if part.variables else part.example
        return literals


@functools.lru_cache(64)
def _structure_of_call(input_count: int, literal_count: int) -> Structure:
    literals = [(OperandKind.LITERAL.value, at) for at in range(_LEADING_LITERALS + literal_count)]
    inputs = [(OperandKind.INPUT.value, at) for at in range(input_count)]
    operands = (*literals[:_LEADING_LITERALS], *inputs, *literals[_LEADING_LITERALS:])
    return Structure(calls=((operands, ()),), bindings=(), result=(OperandKind.CALL.value, 0))
