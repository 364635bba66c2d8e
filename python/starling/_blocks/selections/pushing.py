"""Rewrites a program before it runs, so that each call computes only what the later ones select of its result.

The calls keep their order, and so do their errors and effects. No selection passes through an unknown function.
"""

from __future__ import annotations

import math
import warnings
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from starling import _fallbacks
from starling._blocks import positions
from starling._blocks.engine.passes import can_report_errors
from starling._blocks.positions import EVERYTHING, Part
from starling._blocks.program import NO_RESULT, UNKNOWN_USES, Call, Program
from starling._blocks.selections.analysis import SELECTIONS, Analysis
from starling._blocks.selections.nodes import BlockList, Need, NewCall, Node, SelectionNode
from starling._dask_compat import block_functions
from starling._dask_compat.known_functions import known_name

_SLICED_SHARE_MAX: Final = 0.75
_LISTED_SHARE_MAX: Final = 0.5
"""A larger part of a block saves less than its copy costs."""


def push_selections(program: Program, values: Sequence[object]) -> tuple[Program, Sequence[object]]:
    """A program with the same results, and its values."""
    with _fallbacks.optional("the pass push_selections"):
        return _push_selections(program, values)
    return program, values


def _push_selections(program: Program, values: Sequence[object]) -> tuple[Program, Sequence[object]]:
    count = _count_calls_through_last_selection(program, values)
    if not count or _raises_for_unselected_elements() or block_functions.why_unknown("dask"):
        return program, values
    analysis = Analysis(values)
    for register, call in enumerate(program.calls[:count], len(values)):
        analysis.add(register, call)
    demands = _Demands(program, analysis.nodes)
    for number in reversed(range(len(program.calls))):
        demands.visit(len(values) + number, program.calls[number])
    if not demands.narrowed:
        return program, values
    builder = _Builder(values, demands.narrowed)
    for register, call in enumerate(program.calls, len(values)):
        if register not in demands.dropped:
            builder.add(register, call, demands.replacement_of(register))
    return builder.finish(program), builder.values


def _count_calls_through_last_selection(program: Program, values: Sequence[object]) -> int:
    for count in range(len(program.calls), 0, -1):
        call = program.calls[count - 1]
        takes_result = max(call.operands) >= len(values)
        if call.preserves_inputs and takes_result and known_name(values[call.function]) in SELECTIONS:
            return count
    return 0


def _raises_for_unselected_elements() -> bool:
    """True if the program has asked for an exception in place of a warning such as "divide by zero"."""
    if not can_report_errors():
        return True
    return any(action == "error" and issubclass(RuntimeWarning, kind) for action, _, kind, _, _ in warnings.filters)


class _Demands:
    """Collects what the calls need of their operands, from the last call to the first."""

    def __init__(self, program: Program, nodes: Mapping[int, Node]) -> None:
        self.narrowed: dict[int, Part] = {}
        """The registers that get only a part of their array."""
        self.dropped: set[int] = set()
        """The registers of which no part is needed any more."""
        self._nodes = nodes
        self._size_min = program.size_min
        self._needed_whole = set(program.results)
        self._needed_parts: dict[int, Part] = {}
        self._new_calls: dict[int, NewCall] = {}

    def visit(self, register: int, call: Call) -> None:
        node = self._nodes.get(register)
        is_needed = register in self._needed_whole or register in self._needed_parts
        if node is not None and call.uses and not is_needed:
            self.dropped.add(register)
            return
        new_call = None if node is None else self._narrow(register, node)
        if new_call is None:
            self._needed_whole.update(call.operands)
            return
        self._new_calls[register] = new_call
        for operand, part in new_call.needs():
            earlier = self._needed_parts.get(operand.register)
            self._needed_parts[operand.register] = tuple(map(positions.union, earlier, part)) if earlier else part

    def replacement_of(self, register: int) -> NewCall | None:
        new_call = self._new_calls.get(register)
        if new_call is None or register in self.narrowed:
            return new_call
        # A selection stays as it is if its block does.
        return new_call if any(need.operand.register in self.narrowed for need in new_call.needs()) else None

    def _narrow(self, register: int, node: Node) -> NewCall | None:
        if isinstance(node, BlockList):
            return None
        part = None if register in self._needed_whole else self._needed_parts.get(register)
        if part and node.shape and self._is_worthwhile(part, math.prod(node.shape)):
            self.narrowed[register] = part
            return node.narrow(part)
        return node.narrow(None) if isinstance(node, SelectionNode) else None

    def _is_worthwhile(self, part: Part, size: int) -> bool:
        is_sliced = all(isinstance(selected, range) for selected in part)
        share_max = _SLICED_SHARE_MAX if is_sliced else _LISTED_SHARE_MAX
        return size >= self._size_min and positions.size_of(part) <= share_max * size


class _Builder:
    """Until the number of values is final, the complement of a call's number stands for its register."""

    def __init__(self, values: Sequence[object], narrowed: Mapping[int, Part]) -> None:
        self.values = list(values)
        self._narrowed = narrowed
        self._calls: list[Call] = []
        self._moved: dict[int, int] = {}

    def add(self, register: int, call: Call, replacement: NewCall | None) -> None:
        if replacement is None:
            operands = tuple(self._moved.get(operand, operand) for operand in call.operands)
            self._moved[register] = self._add_call(call._replace(operands=operands))
        else:
            self._moved[register] = self._add_argument(replacement)

    def finish(self, program: Program) -> Program:
        results = tuple(map(self._final_result, program.results))
        operands_of = [tuple(map(self._final, call.operands)) for call in self._calls]
        users: dict[int, list[int]] = defaultdict(list)
        for register, operands in enumerate(operands_of, len(self.values)):
            for operand in set(operands):
                users[operand].append(register)
        calls = []
        for register, (call, operands) in enumerate(zip(self._calls, operands_of, strict=True), len(self.values)):
            computed = {operand for operand in operands if operand >= len(self.values)}.difference(results)
            released = tuple(operand for operand in computed if users[operand][-1] == register)
            use_count = len(users[register]) if call.preserves_inputs else UNKNOWN_USES
            calls.append(call._replace(operands=operands, released=released, uses=use_count))
        private_results = tuple(map(self._final_result, program.private_results))
        return program._replace(calls=tuple(calls), results=results, private_results=private_results)

    def _final(self, register: int) -> int:
        return register if register >= 0 else len(self.values) + ~register

    def _final_result(self, original: int) -> int:
        return NO_RESULT if original == NO_RESULT else self._final(self._moved.get(original, original))

    def _add_argument(self, argument: object) -> int:
        if type(argument) is Need:
            return self._add_need(argument)
        if type(argument) is NewCall:
            operands = map(self._add_argument, (argument.function, *argument.args, *argument.kwargs.values()))
            return self._add_call(Call(tuple(operands), tuple(argument.kwargs), released=(), uses=0))
        self.values.append(argument)
        return len(self.values) - 1

    def _add_need(self, need: Need) -> int:
        """Crops an operand that has more than this call needs."""
        original, shape = need.operand
        register = self._moved.get(original, original)
        available = self._narrowed.get(original) or positions.whole(shape)
        index = tuple(map(positions.locate, need.part, available))
        if all(item is EVERYTHING for item in index):
            return register
        operands = self._add_argument(positions.crop), register, self._add_argument(index)
        return self._add_call(Call(operands, (), released=(), uses=0))

    def _add_call(self, call: Call) -> int:
        self._calls.append(call)
        return ~(len(self._calls) - 1)
