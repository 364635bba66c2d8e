"""A task as code, which it shares with the other tasks of its layer, and the values that are its own."""

from __future__ import annotations

import dataclasses
import functools
from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from starling._blocks.graph.purity import is_known_call, parts_of
from starling._blocks.program import UNKNOWN_USES, Call
from starling._dask_compat.flat_tasks import FlatTask, Kind, Structure, flatten_task
from starling._dask_compat.graphs import Task
from starling._dask_compat.known_functions import Access, Role, record_of
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._dask_compat.lowered import unwrap_copy
from starling._graph.graph import Key, TaskGraph


class Instruction(NamedTuple):
    operands: tuple[int, ...]
    """The registers of the function and its arguments."""
    keywords: tuple[str, ...]
    role: Role
    """That of the first function that it calls."""
    is_known: bool
    """True if it changes no array. Otherwise it may do anything."""
    writes: bool
    is_worthwhile: bool
    """True if its rule is a reason to interpret a task."""


@dataclasses.dataclass(frozen=True, eq=False)
class Code:
    """The registers are the inputs, the literals, and then the result of each instruction."""

    input_count: int
    literal_count: int
    instructions: tuple[Instruction, ...]
    results: tuple[int, ...]

    @property
    def value_count(self) -> int:
        return self.input_count + self.literal_count

    @functools.cached_property
    def is_known(self) -> bool:
        return all(instruction.is_known for instruction in self.instructions)

    @functools.cached_property
    def writes(self) -> bool:
        return any(instruction.writes for instruction in self.instructions)

    @functools.cached_property
    def is_worthwhile(self) -> bool:
        return any(instruction.is_worthwhile for instruction in self.instructions)

    @functools.cached_property
    def combines_partials(self) -> bool:
        return any(instruction.role is Role.COMBINES_PARTIALS for instruction in self.instructions)

    @functools.cached_property
    def reads(self) -> list[Instruction]:
        return [instruction for instruction in self.instructions if instruction.role is Role.READS_BLOCK]

    @functools.cached_property
    def calls(self) -> tuple[Call, ...]:
        """The instructions as those of a program."""
        users: dict[int, list[int]] = defaultdict(list)
        for register, instruction in enumerate(self.instructions, self.value_count):
            for operand in set(instruction.operands):
                users[operand].append(register)
        calls = []
        for register, instruction in enumerate(self.instructions, self.value_count):
            computed = {operand for operand in instruction.operands if operand >= self.value_count}
            released = tuple(operand for operand in computed.difference(self.results) if users[operand][-1] == register)
            uses = len(users[register]) if instruction.is_known else UNKNOWN_USES
            calls.append(Call(instruction.operands, instruction.keywords, released, uses))
        return tuple(calls)

    def extract(self, result: int, given: Collection[int] = ()) -> Extract:
        """The code of one register. The results of the `given` instructions become inputs."""
        needed = {result}
        first = self.value_count
        for register in reversed(range(first, result + 1)):
            if register in needed and register not in given:
                needed.update(self.instructions[register - first].operands)
        inputs = sorted(register for register in needed if register < self.input_count or register in given)
        literals = sorted(register for register in needed if self.input_count <= register < first)
        computed = sorted(needed.difference(inputs, literals))
        numbers = {register: number for number, register in enumerate((*inputs, *literals, *computed))}
        instructions = tuple(_renumber(self.instructions[register - first], numbers) for register in computed)
        return Extract(Code(len(inputs), len(literals), instructions, (numbers[result],)), inputs, literals)


class Extract(NamedTuple):
    """A part of some code, with the registers of the whole that are its inputs and literals."""

    code: Code
    inputs: list[int]
    literals: list[int]

    def bind(self, values: Mapping[int, object]) -> Step:
        inputs = [values[register] for register in self.inputs]
        return Step(self.code, inputs, [values[register] for register in self.literals])


def _renumber(instruction: Instruction, numbers: Mapping[int, int] | Sequence[int]) -> Instruction:
    return instruction._replace(operands=tuple(numbers[at] for at in instruction.operands))


class Step(NamedTuple):
    code: Code
    inputs: Sequence[Key]
    """The keys of other tasks."""
    literals: Sequence[object]

    def known_values(self, graph: TaskGraph) -> list[object]:
        """The value of each register, or `None` if it is computed."""
        inputs = [getattr(unwrap_copy(graph.nodes.get(key)), "value", None) for key in self.inputs]
        return [*inputs, *self.literals, *[None] * len(self.code.instructions)]


class _Wired(NamedTuple):
    """One of the steps that are joined."""

    code: Code
    sources: tuple[int, ...]
    """For each input: its number among those of the whole, or the complement of the number of an earlier step."""


class Compiler:
    """Turns nodes into steps, and joins steps. Each distinct code is built once."""

    def __init__(self) -> None:
        self._codes: dict[Hashable, Code] = {}
        # The functions whose ids are in the keys of `_codes`.
        self._functions: list[Any] = []

    def compile(self, node: Any) -> Step | None:
        """`None` if the node is of an unknown form, or takes a future."""
        if type(inner := unwrap_copy(node)) is Task:
            node = inner
        if type(node) is ChainTask and not node.merges_slices():
            steps = {task.key: step for task in node.tasks if (step := self.compile(task))}
            return self.join(steps, [node.tasks[-1].key]) if len(steps) == len(node.tasks) else None
        if type(node) is LayerTask and (pattern := node.layer.pattern) is not None:
            literals = list(pattern.example.literals)
            for at, value in zip(pattern.variables, node.layer.variables(node.key), strict=True):
                literals[at] = value
            task: FlatTask | None = FlatTask(pattern.example.structure, literals, node.dependencies)
        else:
            task = flatten_task(node.expand() if type(node) is ChainTask else node)
        if task is None:
            return None
        functions = list(filter(callable, task.literals))
        entry = task.structure, *map(id, functions), *map(type, task.literals)
        if (code := self._codes.get(entry)) is None:
            code = self._codes[entry] = _compile(task.structure, len(task.inputs), task.literals)
            self._functions += functions
        return Step(code, task.inputs, task.literals)

    def join(self, steps: Mapping[Key, Step], outputs: Sequence[Key]) -> Step:
        """One step for those with these keys, which come after their inputs."""
        numbers = {key: number for number, key in enumerate(steps)}
        inputs: dict[Key, int] = {}
        literals: list[object] = []
        wiring = []
        for step in steps.values():
            sources = []
            for key in step.inputs:
                sources.append(~numbers[key] if key in numbers else inputs.setdefault(key, len(inputs)))
            wiring.append(_Wired(step.code, tuple(sources)))
            literals += step.literals
        entry = tuple(wiring), tuple(map(numbers.__getitem__, outputs))
        if (code := self._codes.get(entry)) is None:
            code = self._codes[entry] = _join(*entry, len(inputs))
        return Step(code, list(inputs), literals)


def _compile(structure: Structure, input_count: int, literals: Sequence[object]) -> Code:
    registers = {(Kind.INPUT, at): at for at in range(input_count)}
    registers |= {(Kind.LITERAL, at): input_count + at for at in range(len(literals))}
    instructions = []
    for index in structure.call_order():
        call, keywords = structure.calls[index]
        operands = list(map(structure.resolve, call))
        function, *given = (literals[at] for kind, at in operands if kind == Kind.LITERAL)
        is_known = is_known_call(function, len(operands) - len(keywords) - 1, keywords, given)
        numbers = tuple(registers[operand] for operand in operands)  # type: ignore[index]
        instructions.append(_describe(function, numbers, keywords, is_known))
        registers[Kind.CALL, index] = len(registers)
    result = registers[structure.resolve(structure.result)]  # type: ignore[index]
    return Code(input_count, len(literals), tuple(instructions), (result,))


def _describe(function: object, operands: tuple[int, ...], keywords: tuple[str, ...], is_known: bool) -> Instruction:
    records = [record_of(part.function) for part in parts_of(function)]
    role = records[0].role if records[0] else Role.OTHER
    writes = any(record and record.access is Access.WRITES for record in records)
    has_rule = any(record and record.rule and record.rule.is_worthwhile for record in records)
    return Instruction(operands, keywords, role, is_known, writes, is_worthwhile=is_known and has_rule)


def _join(wiring: Sequence[_Wired], outputs: Sequence[int], input_count: int) -> Code:
    literal_count = sum(step.code.literal_count for step in wiring)
    instructions: list[Instruction] = []
    results: list[int] = []
    next_literal = input_count
    for code, sources in wiring:
        next_call = input_count + literal_count + len(instructions)
        numbers = [at if at >= 0 else results[~at] for at in sources]
        numbers += (
            *range(next_literal, next_literal + code.literal_count),
            *range(next_call, next_call + len(code.instructions)),
        )
        instructions += (_renumber(instruction, numbers) for instruction in code.instructions)
        results.append(numbers[code.results[0]])
        next_literal += code.literal_count
    return Code(input_count, literal_count, tuple(instructions), tuple(results[at] for at in outputs))
