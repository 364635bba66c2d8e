"""A task as code, which it shares with the other tasks of its layer."""

from __future__ import annotations

import dataclasses
import functools
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import starling._blocks.rules  # noqa: F401 - adds the rules to the records of operators
from starling._blocks.graph.direct_calls import direct_calls
from starling._blocks.graph.preserved_inputs import call_preserves_inputs, parts_of
from starling._blocks.program import UNKNOWN_USES, Call
from starling._dask_compat.flat_tasks import Kind, Structure
from starling._dask_compat.joins import Facts, Reads, Writes
from starling._dask_compat.known_functions import Access, Role, record_of


class Instruction(NamedTuple):
    operands: tuple[int, ...]
    """The registers of the function and its arguments."""
    keywords: tuple[str, ...]
    role: Role
    """That of the first function that it calls."""
    preserves_inputs: bool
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
    def preserves_inputs(self) -> bool:
        return all(instruction.preserves_inputs for instruction in self.instructions)

    @functools.cached_property
    def facts(self) -> Facts:
        """Only a task can tell what its sources are."""
        return facts_of(self.instructions)

    @functools.cached_property
    def is_worthwhile(self) -> bool:
        return any(instruction.is_worthwhile for instruction in self.instructions)

    @functools.cached_property
    def combines_partials(self) -> bool:
        return any(instruction.role is Role.COMBINES_PARTIALS for instruction in self.instructions)

    @functools.cached_property
    def selects_from_concatenation(self) -> bool:
        roles = [instruction.role for instruction in self.instructions]
        return Role.CONCATENATES in roles and Role.SELECTS in roles[roles.index(Role.CONCATENATES) :]

    @functools.cached_property
    def generated_blocks(self) -> int:
        return sum(instruction.role is Role.GENERATES_BLOCK for instruction in self.instructions)

    @functools.cached_property
    def reads(self) -> list[Instruction]:
        return [instruction for instruction in self.instructions if instruction.role is Role.READS_BLOCK]

    @functools.cached_property
    def source_registers(self) -> list[int]:
        """The first argument of each read."""
        return [read.operands[1] for read in self.reads]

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
            # A block is freed by the last call that takes it, so that a long region holds few at a time.
            released = tuple(operand for operand in computed.difference(self.results) if users[operand][-1] == register)
            uses = len(users[register]) if instruction.preserves_inputs else UNKNOWN_USES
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


def facts_of(instructions: Sequence[Instruction]) -> Facts:
    """A call that may change its inputs counts as unknown, since the compiler looks no further into its arguments."""
    reads = any(instruction.role is Role.READS_BLOCK for instruction in instructions)
    writes = any(instruction.writes for instruction in instructions)
    may_change_inputs = not all(instruction.preserves_inputs for instruction in instructions)
    return Facts(
        Reads.ANY_SOURCE if reads else Reads.NOTHING,
        Writes.IN_PLACE if writes else Writes.NOTHING,
        is_unknown=may_change_inputs,
        may_change_inputs=may_change_inputs,
    )


def _renumber(instruction: Instruction, numbers: Mapping[int, int] | Sequence[int]) -> Instruction:
    return instruction._replace(operands=tuple(numbers[at] for at in instruction.operands))


class Wired(NamedTuple):
    """One of the codes that are joined."""

    code: Code
    sources: tuple[int, ...]
    """For each input, the number of the code that computes it. The numbers of the whole's inputs follow those."""


def compile_calls(structure: Structure, input_count: int, literals: Sequence[object]) -> Code:
    registers = {(Kind.INPUT, at): at for at in range(input_count)}
    registers |= {(Kind.LITERAL, at): input_count + at for at in range(len(literals))}
    instructions = []
    for index, (call, keywords) in direct_calls(structure, literals).items():
        operands = [structure.resolve(operand) for operand in call]
        function, *given = (literals[at] for kind, at in operands if kind == Kind.LITERAL)
        preserves_inputs = call_preserves_inputs(function, len(operands) - len(keywords) - 1, keywords, given)
        numbers = tuple(registers[operand] for operand in operands)  # type: ignore[index]
        instructions.append(_describe(function, numbers, keywords, preserves_inputs))
        registers[Kind.CALL, index] = len(registers)
    result = registers[structure.resolve(structure.result)]  # type: ignore[index]
    return Code(input_count, len(literals), tuple(instructions), (result,))


def _describe(
    function: object, operands: tuple[int, ...], keywords: tuple[str, ...], preserves_inputs: bool
) -> Instruction:
    records = [record_of(part.function) for part in parts_of(function)]
    role = records[0].role if records[0] else Role.OTHER
    writes = any(record and record.access is Access.WRITES for record in records)
    has_rule = any(record and record.rule and record.rule.is_worthwhile for record in records)
    return Instruction(operands, keywords, role, preserves_inputs, writes, is_worthwhile=preserves_inputs and has_rule)


def join_codes(wiring: Sequence[Wired], order: Iterable[int], outputs: Sequence[int], input_count: int) -> Code:
    """One code that runs several in the given order. Its literals are theirs, in the order of `wiring`."""
    literal_starts = []
    value_count = input_count
    for code, _ in wiring:
        literal_starts.append(value_count)
        value_count += code.literal_count
    # The register of each of the numbers in `Wired.sources`.
    registers = {len(wiring) + at: at for at in range(input_count)}
    instructions: list[Instruction] = []
    for number in order:
        code, sources = wiring[number]
        next_call = value_count + len(instructions)
        # The new number of each of this code's registers: its inputs, its literals, and its calls.
        numbers = [registers[source] for source in sources]
        numbers += range(literal_starts[number], literal_starts[number] + code.literal_count)
        numbers += range(next_call, next_call + len(code.instructions))
        instructions += (_renumber(instruction, numbers) for instruction in code.instructions)
        registers[number] = numbers[code.results[0]]
    return Code(input_count, value_count - input_count, tuple(instructions), tuple(registers[at] for at in outputs))
