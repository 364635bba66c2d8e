"""A task as code, which it shares with the other tasks of its layer, and the values that are its own."""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from starling._blocks.graph.purity import is_pure, parts_of
from starling._blocks.program import Call
from starling._blocks.rules.table import is_worthwhile
from starling._dask_compat.block_functions import name_of
from starling._dask_compat.flat_tasks import FlatTask, Kind, Structure, flatten_task
from starling._dask_compat.graphs import Task
from starling._dask_compat.lazy_tasks import ChainTask, LayerTask
from starling._dask_compat.lowered import unwrap_copy


class Instruction(NamedTuple):
    operands: tuple[int, ...]
    """The registers of the function and its arguments."""
    keywords: tuple[str, ...]
    name: str
    """That of the first function that it calls, as in `block_functions`. Empty if that is not known."""
    is_pure: bool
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
    def is_pure(self) -> bool:
        return all(it.is_pure for it in self.instructions)

    @functools.cached_property
    def is_worthwhile(self) -> bool:
        return any(it.is_worthwhile for it in self.instructions)

    @functools.cached_property
    def calls(self) -> tuple[Call, ...]:
        """The instructions as those of a program."""
        uses = Counter(at for it in self.instructions for at in set(it.operands))
        last_users = {at: number for number, it in enumerate(self.instructions) for at in it.operands}
        calls = []
        for number, (operands, keywords, _, is_known, _) in enumerate(self.instructions):
            ended = {at for at in operands if at >= self.value_count and last_users[at] == number} - {*self.results}
            calls.append((operands, keywords, tuple(ended), uses[self.value_count + number] if is_known else -1))
        return tuple(calls)

    def extract(self, result: int, given: Sequence[int] = ()) -> tuple[Code, list[int], list[int]]:
        """The code of one register, and the registers that become its inputs and literals. The results of the `given`
        instructions become inputs."""
        needed, first = {result}, self.value_count
        for at in reversed(range(first, result + 1)):
            if at in needed and at not in given:
                needed.update(self.instructions[at - first].operands)
        inputs = sorted(at for at in needed if at < self.input_count or at in given)
        literals = sorted(at for at in needed if self.input_count <= at < first)
        computed = sorted(needed.difference(inputs, literals))
        numbers = {at: number for number, at in enumerate((*inputs, *literals, *computed))}
        instructions = tuple(_renumber(self.instructions[at - first], numbers) for at in computed)
        return Code(len(inputs), len(literals), instructions, (numbers[result],)), inputs, literals


def _renumber(instruction: Instruction, numbers: Mapping[int, int] | Sequence[int]) -> Instruction:
    return instruction._replace(operands=tuple(numbers[at] for at in instruction.operands))


class Step(NamedTuple):
    code: Code
    inputs: Sequence[Any]
    """The keys of other tasks."""
    literals: Sequence[Any]


class Compiler:
    """Turns nodes into steps, and joins steps. Each distinct code is built once."""

    def __init__(self) -> None:
        self._codes: dict[Any, Code] = {}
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

    def join(self, steps: Mapping[Any, Step], outputs: Sequence[Any]) -> Step:
        """One step for those with these keys, which come after their inputs."""
        numbers = {key: number for number, key in enumerate(steps)}
        inputs: dict[Any, int] = {}
        wiring = [
            (code, *[~numbers[key] if key in numbers else inputs.setdefault(key, len(inputs)) for key in keys])
            for code, keys, _ in steps.values()
        ]
        entry = tuple(wiring), tuple(map(numbers.__getitem__, outputs))
        if (code := self._codes.get(entry)) is None:
            code = self._codes[entry] = _join(*entry, len(inputs))
        return Step(code, list(inputs), [literal for step in steps.values() for literal in step.literals])


def _compile(structure: Structure, input_count: int, literals: Sequence[Any]) -> Code:
    registers = {(Kind.INPUT, at): at for at in range(input_count)}
    registers |= {(Kind.LITERAL, at): input_count + at for at in range(len(literals))}
    instructions = []
    for index in structure.call_order():
        call, keywords = structure.calls[index]
        operands = list(map(structure.resolve, call))
        function, *given = (literals[at] for kind, at in operands if kind == Kind.LITERAL)
        is_known = is_pure(function, len(operands) - len(keywords) - 1, keywords, given)
        parts = [part for part, _, _ in parts_of(function)]
        has_rule = is_known and any(map(is_worthwhile, parts))
        numbers = tuple(registers[operand] for operand in operands)  # type: ignore[index]
        instructions.append(Instruction(numbers, keywords, name_of(parts[0]) or "", is_known, has_rule))
        registers[Kind.CALL, index] = len(registers)
    result = registers[structure.resolve(structure.result)]  # type: ignore[index]
    return Code(input_count, len(literals), tuple(instructions), (result,))


def _join(wiring: Sequence[tuple[Any, ...]], outputs: Sequence[int], input_count: int) -> Code:
    """Each step has its code, and for each input its number, or the complement of the number of an earlier step."""
    literal_count = sum(step[0].literal_count for step in wiring)
    instructions: list[Instruction] = []
    results: list[int] = []
    next_literal = input_count
    for code, *sources in wiring:
        next_call = input_count + literal_count + len(instructions)
        numbers = [at if at >= 0 else results[~at] for at in sources]
        numbers += (
            *range(next_literal, next_literal + code.literal_count),
            *range(next_call, next_call + len(code.instructions)),
        )
        instructions += (_renumber(it, numbers) for it in code.instructions)
        results.append(numbers[code.results[0]])
        next_literal += code.literal_count
    return Code(input_count, literal_count, tuple(instructions), tuple(results[at] for at in outputs))
