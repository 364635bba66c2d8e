"""Compiles the calls of a task to `TaskCode`: a list of instructions that all tasks of its layer share.

A flat list is easier to analyze, split and join than Dask's nested tasks. It contains no values, so that work is done
once for a layer, and not once for each block.

An instruction is one function call. Its operands are *registers*, which are numbered slots for values. The first
registers hold the task's inputs (the results of other tasks), the next its literals (the functions and constant
arguments), and then each instruction adds one register for its result::

    task            code

    sub(x, 273)     r0 = input x
                    r1 = literal sub
                    r2 = literal 273
                    r3 = r1(r0, r2)
"""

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
from starling._dask_compat.flat_tasks import Operand, OperandKind, Structure
from starling._dask_compat.joins import Facts, Reads, Writes
from starling._dask_compat.known_functions import Access, CallRole, record_of


class Instruction(NamedTuple):
    operands: tuple[int, ...]
    """The registers of the function and its arguments."""
    keywords: tuple[str, ...]
    """The names of the last arguments."""
    role: CallRole
    """The role of the function. A composed function has the role of the part that is called first."""
    preserves_inputs: bool
    """True if the call is known to change no array. Otherwise the call may do anything."""
    writes: bool
    """True if the call writes outside of its process."""
    is_worthwhile: bool
    """True if the function's native rule gains enough time to justify interpreting the task."""


@dataclasses.dataclass(frozen=True, eq=False)
class TaskCode:
    """The instructions of a task, or of several joined tasks, without the values of their inputs and literals."""

    input_count: int
    literal_count: int
    instructions: tuple[Instruction, ...]
    results: tuple[int, ...]
    """The registers that the task returns."""

    @property
    def value_count(self) -> int:
        """The number of inputs and literals, which is also the register of the first instruction's result."""
        return self.input_count + self.literal_count

    @functools.cached_property
    def preserves_inputs(self) -> bool:
        return all(instruction.preserves_inputs for instruction in self.instructions)

    @functools.cached_property
    def facts(self) -> Facts:
        """The side effects that the code may have.

        Every read counts as `Reads.ANY_SOURCE`, because only the literals of a particular task identify the source.
        """
        return facts_of(self.instructions)

    @functools.cached_property
    def is_worthwhile(self) -> bool:
        return any(instruction.is_worthwhile for instruction in self.instructions)

    @functools.cached_property
    def combines_partials(self) -> bool:
        return any(instruction.role is CallRole.COMBINES_PARTIALS for instruction in self.instructions)

    @functools.cached_property
    def selects_from_concatenation(self) -> bool:
        """True if a selection comes anywhere after a concatenation."""
        has_concatenated = False
        for instruction in self.instructions:
            if instruction.role is CallRole.CONCATENATES:
                has_concatenated = True
            elif instruction.role is CallRole.SELECTS and has_concatenated:
                return True
        return False

    @functools.cached_property
    def generated_blocks(self) -> int:
        """The number of instructions that generate a block."""
        return sum(instruction.role is CallRole.GENERATES_BLOCK for instruction in self.instructions)

    @functools.cached_property
    def reads(self) -> list[Instruction]:
        return [instruction for instruction in self.instructions if instruction.role is CallRole.READS_BLOCK]

    @functools.cached_property
    def source_registers(self) -> list[int]:
        """For each read, the register of the array that it reads from, which is its first argument."""
        return [read.operands[1] for read in self.reads]

    @functools.cached_property
    def calls(self) -> tuple[Call, ...]:
        """The instructions as the calls of a `Program`, with the number of uses and the last use of each result."""
        first_computed = self.value_count
        # For each register, the instructions that use it. An instruction is identified by the register of its result.
        users: dict[int, list[int]] = defaultdict(list)
        for register, instruction in enumerate(self.instructions, first_computed):
            for operand in set(instruction.operands):
                users[operand].append(register)

        calls = []
        for register, instruction in enumerate(self.instructions, first_computed):
            computed = {operand for operand in instruction.operands if operand >= first_computed}
            temporaries = computed.difference(self.results)
            # A block is freed by the last call that takes it, so that a long region holds few at a time.
            released = tuple(operand for operand in temporaries if users[operand][-1] == register)
            uses = len(users[register]) if instruction.preserves_inputs else UNKNOWN_USES
            calls.append(Call(instruction.operands, instruction.keywords, released, uses))
        return tuple(calls)

    def extract(self, result: int, given: Collection[int] = ()) -> Extract:
        """Returns the part of this code that computes the register `result`. The `given` registers are not computed,
        and become inputs."""
        first_computed = self.value_count
        needed = {result}
        for register in reversed(range(first_computed, result + 1)):
            if register in needed and register not in given:
                needed.update(self.instructions[register - first_computed].operands)

        inputs = sorted(register for register in needed if register < self.input_count or register in given)
        literals = sorted(register for register in needed if self.input_count <= register < first_computed)
        computed = sorted(needed.difference(inputs, literals))
        new_registers = {old: new for new, old in enumerate([*inputs, *literals, *computed])}
        instructions = []
        for register in computed:
            instruction = self.instructions[register - first_computed]
            instructions.append(_renumber_operands(instruction, new_registers))
        code = TaskCode(len(inputs), len(literals), tuple(instructions), results=(new_registers[result],))
        return Extract(code, inputs, literals)


class Extract(NamedTuple):
    """A part of a larger `TaskCode`, as `TaskCode.extract` returns it."""

    code: TaskCode
    inputs: list[int]
    """For each input of the part, its register in the larger code."""
    literals: list[int]
    """For each literal of the part, its register in the larger code."""


def facts_of(instructions: Sequence[Instruction]) -> Facts:
    """Returns the side effects that the instructions may have."""
    reads = any(instruction.role is CallRole.READS_BLOCK for instruction in instructions)
    writes = any(instruction.writes for instruction in instructions)
    may_change_inputs = not all(instruction.preserves_inputs for instruction in instructions)
    return Facts(
        reads=Reads.ANY_SOURCE if reads else Reads.NOTHING,
        writes=Writes.IN_PLACE if writes else Writes.NOTHING,
        # The compiler looks no further into the arguments of a call that may change its inputs.
        is_unknown=may_change_inputs,
        may_change_inputs=may_change_inputs,
    )


def _renumber_operands(instruction: Instruction, new_registers: Mapping[int, int] | Sequence[int]) -> Instruction:
    operands = tuple(new_registers[register] for register in instruction.operands)
    return instruction._replace(operands=operands)


def compile_calls(structure: Structure, input_count: int, literals: Sequence[object]) -> TaskCode:
    """Compiles a flattened task."""
    registers: dict[Operand, int] = {}
    for index in range(input_count):
        registers[OperandKind.INPUT, index] = index
    for index in range(len(literals)):
        registers[OperandKind.LITERAL, index] = input_count + index

    instructions = []
    for call_index, (unresolved_operands, keywords) in direct_calls(structure, literals).items():
        operands = [structure.resolve(operand) for operand in unresolved_operands]
        # The first operand is the function, which is always a literal.
        function, *literal_arguments = [literals[index] for kind, index in operands if kind == OperandKind.LITERAL]
        positional_count = len(operands) - 1 - len(keywords)
        preserves_inputs = call_preserves_inputs(function, positional_count, keywords, literal_arguments)
        operand_registers = tuple(registers[operand] for operand in operands)
        instructions.append(_make_instruction(function, operand_registers, keywords, preserves_inputs))
        registers[OperandKind.CALL, call_index] = len(registers)
    result = registers[structure.resolve(structure.result)]
    return TaskCode(input_count, len(literals), tuple(instructions), results=(result,))


def _make_instruction(
    function: object, operands: tuple[int, ...], keywords: tuple[str, ...], preserves_inputs: bool
) -> Instruction:
    # A composed function has several parts, and an unknown part has no record.
    records = [record_of(part.function) for part in parts_of(function)]
    role = records[0].role if records[0] else CallRole.OTHER
    writes = any(record and record.access is Access.WRITES for record in records)
    has_worthwhile_rule = any(record and record.rule and record.rule.is_worthwhile for record in records)
    is_worthwhile = preserves_inputs and has_worthwhile_rule
    return Instruction(operands, keywords, role, preserves_inputs, writes, is_worthwhile)


class Wired(NamedTuple):
    """One of the codes that :func:`join_codes` joins, with the origin of its inputs."""

    code: TaskCode
    sources: tuple[int, ...]
    """The source of each input. Among `n` codes, a source below `n` is the index of the code that computes the input,
    and the source `n + i` is input `i` of the joined code."""


def join_codes(wiring: Sequence[Wired], order: Iterable[int], outputs: Sequence[int], input_count: int) -> TaskCode:
    """Joins several codes into one, which runs them in the given order and returns the results of `outputs`.

    `order` and `outputs` have indices into `wiring`. The literals are those of all codes, in the order of `wiring`.
    """
    literal_starts = []
    value_count = input_count
    for code, _ in wiring:
        literal_starts.append(value_count)
        value_count += code.literal_count

    register_by_source = {len(wiring) + index: index for index in range(input_count)}
    instructions: list[Instruction] = []
    for index in order:
        code, sources = wiring[index]
        first_literal = literal_starts[index]
        first_computed = value_count + len(instructions)
        # The new number of each of this code's registers: its inputs, its literals, and its calls.
        new_registers = [register_by_source[source] for source in sources]
        new_registers += range(first_literal, first_literal + code.literal_count)
        new_registers += range(first_computed, first_computed + len(code.instructions))
        for instruction in code.instructions:
            instructions.append(_renumber_operands(instruction, new_registers))
        register_by_source[index] = new_registers[code.results[0]]
    results = tuple(register_by_source[output] for output in outputs)
    return TaskCode(input_count, value_count - input_count, tuple(instructions), results)
