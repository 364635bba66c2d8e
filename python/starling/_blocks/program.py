"""A program is the calls of one or several tasks. Its format is that of a pickle, so later releases must keep it."""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from starling._protocol.portable_functions import PortableFunction

StoredCall: TypeAlias = tuple[tuple[int, ...], tuple[str, ...], tuple[int, ...], int]
StoredProgram: TypeAlias = tuple[tuple[StoredCall, ...], tuple[int, ...], tuple[int, ...], int, bool]
"""The fields of a `Program` in plain tuples, which a worker of any release can load."""

NO_RESULT: Final = -1
"""In place of a register, for a part of the output that is `None`."""
UNKNOWN_USES: Final = -1


class Call(NamedTuple):
    """The first registers have the task's values, and each call adds one."""

    operands: tuple[int, ...]
    """The registers of the function and its arguments."""
    keywords: tuple[str, ...]
    """The names of the last arguments."""
    released: tuple[int, ...]
    """The registers that no later call needs."""
    uses: int
    """The number of calls that take its result, or `UNKNOWN_USES` for a call that may do anything."""

    @property
    def function(self) -> int:
        return self.operands[0]

    @property
    def preserves_inputs(self) -> bool:
        return self.uses != UNKNOWN_USES

    def arguments(self, registers: Sequence[object]) -> tuple[list[object], dict[str, object]]:
        values = [registers[register] for register in self.operands[1:]]
        positional_count = len(values) - len(self.keywords)
        return values[:positional_count], dict(zip(self.keywords, values[positional_count:], strict=True))


class Program(NamedTuple):
    calls: tuple[Call, ...]
    results: tuple[int, ...]
    """The registers of the results."""
    private_results: tuple[int, ...]
    """The registers of the results that only other programs take."""
    size_min: int
    """The number of elements from which rules apply."""
    compares: bool
    """True if each rule is compared with its original."""

    @classmethod
    def load(cls, stored: StoredProgram) -> Program:
        calls, results, private_results, size_min, compares = stored
        return cls(tuple(map(Call._make, calls)), results, private_results, size_min, compares)

    def store(self) -> StoredProgram:
        calls = tuple((call.operands, call.keywords, call.released, call.uses) for call in self.calls)
        return calls, self.results, self.private_results, self.size_min, self.compares


@PortableFunction
def run_program(program: StoredProgram, *values: Any) -> Any:
    """Returns the only result, or the tuple of several."""
    # The interpreter imports this module.
    return importlib.import_module("starling._blocks.interpreter").interpret(program, values)


@PortableFunction
def load_partial(narrow: dict[str, Any]) -> Any:
    """Loads a partial result that only programs take. A `slice` has an array, its axes, and its final dtype."""
    lazy = importlib.import_module("starling._blocks.engine.lazy")

    def load(item: Any) -> Any:
        if type(item) in (list, tuple):
            return type(item)(map(load, item))
        if type(item) is not slice:
            return item
        stored, axes, dtype = item.start, item.stop, item.step
        return lazy.widen(stored.transpose(axes), dtype)

    return lazy.Partial({name: load(item) for name, item in narrow.items()})
