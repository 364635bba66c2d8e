"""A program is the calls of one or several tasks. Its format is that of a pickle, so later releases must keep it."""

from __future__ import annotations

import importlib
from typing import Any, TypeAlias

from starling._protocol.portable_functions import PortableFunction

Call: TypeAlias = tuple[tuple[int, ...], tuple[str, ...], tuple[int, ...], int]
"""Its items are:

1. the registers of the function and its arguments. The first registers have the task's values, and each call adds one;
2. the keywords of the last arguments;
3. the registers that no later call needs;
4. the number of calls that take its result, or -1 if the function is not known, and so may change any array.
"""
Program: TypeAlias = tuple[tuple[Call, ...], tuple[int, ...], tuple[int, ...], int, bool]
"""Its items are:

1. the calls;
2. the registers of the results. -1 stands for `None`;
3. those among them that only programs take;
4. the number of elements from which rules apply;
5. whether to compare the rules with their originals.
"""


@PortableFunction
def run_program(program: Program, *values: Any) -> Any:
    """Returns the only result, or the tuple of several. A worker of an earlier release runs the original functions."""
    if hasattr(importlib.import_module("starling._protocol.wire"), "KERNELS"):
        return importlib.import_module("starling._blocks.interpreter").interpret(program, values)
    registers = list(values)
    for operands, keywords, released, _ in program[0]:
        function, *args = map(registers.__getitem__, operands)
        named = dict(zip(keywords, args[len(args) - len(keywords) :], strict=True))
        registers.append(function(*args[: len(args) - len(keywords)], **named))
        for at in released:
            registers[at] = None
    results = tuple(None if at < 0 else registers[at] for at in program[1])
    return results if len(results) > 1 else results[0]


@PortableFunction
def load_partial(narrow: dict[str, Any]) -> Any:
    """Loads a partial result that only programs take. A `slice` has an array, its axes, and its final dtype."""
    is_current = hasattr(importlib.import_module("starling._protocol.wire"), "KERNELS")
    lazy = importlib.import_module("starling._blocks.engine.lazy") if is_current else None

    def load(item: Any) -> Any:
        if type(item) in (list, tuple):
            return type(item)(map(load, item))
        if type(item) is not slice:
            return item
        array = item.start.transpose(item.stop)
        return lazy.widen(array, item.step) if lazy else array.astype(item.step, copy=False)

    return (lazy.Partial if lazy else dict)({name: load(item) for name, item in narrow.items()})
