"""Runs a batch on a worker. Each step sees the values that it would see as a task of its own.

Pickles name `Recipe` and `run_batch`, from protocol 13 on.
"""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from typing import Any, NamedTuple, TypeAlias

import numpy as np

from starling._blocks.program import StoredProgram, run_program
from starling._protocol import call_format, serialization, task_keys
from starling._protocol.main_thread import on_main, routed, task_thread


class Recipe(NamedTuple):
    """What the steps of one form share."""

    program: StoredProgram
    is_native: bool
    """True if its calls are offered to the rules."""
    is_known: bool
    """True if it changes none of its arguments."""
    literals: list[Any]
    """Unless it is known: the pieces of their pickle. The variables are then pickled too, so steps share nothing."""
    variables: tuple[int, ...]
    """The indices of the literals that each step brings."""


Step: TypeAlias = tuple[Recipe, tuple[int, ...], Any, Any]
"""Also the registers of its inputs, its variables, and its key if a function might ask for that."""


def run_batch(steps: Sequence[Step], picks: Sequence[tuple[int, int]], outputs: Sequence[int], *inputs: Any) -> Any:
    """Returns the only output, or the tuple of several. A *pick* is an item of an input that is such a tuple.

    The registers are the inputs, the picks, and then the result of each step.
    """
    registers = [*inputs, *(inputs[source][item] for source, item in picks)]
    # An unknown function is the only step of its batch, so the inputs are its own. Picks may share their memory.
    first_shared = len(inputs)
    last_uses: dict[int, int] = {}
    for position, (_, sources, _, _) in enumerate(steps):
        last_uses.update(dict.fromkeys(sources, position))
    thread = task_thread()
    report_step = task_keys.step_reporter()
    for position, (recipe, sources, variables, key) in enumerate(steps):
        if report_step:
            report_step()
        if recipe.is_known:
            values = [registers[source] for source in sources]
        else:
            values = [registers[source] if source < first_shared else _copy(registers[source]) for source in sources]
            task_keys.steps_by_thread[thread] = key
        for source in sources:
            if last_uses[source] == position:
                registers[source] = None
        try:
            result = _run_step(recipe, variables, values)
        finally:
            task_keys.steps_by_thread.pop(thread, None)
        if position == len(steps) - 1 and len(outputs) == 1:
            return result
        # The layout of an array decides the order of sums.
        is_settled = type(result) is np.ndarray and result.flags.forc
        registers.append(result if is_settled else _copy(result))
    return tuple([registers[output] for output in outputs])


def _run_step(recipe: Recipe, variables: Any, inputs: list[Any]) -> Any:
    if not recipe.is_known:
        head, *buffers = recipe.literals
        literals = on_main(serialization.loads)([head, *map(bytearray, buffers)])[0]
        variables = on_main(pickle.loads)(variables)
    else:
        literals = recipe.literals.copy()
    for at, value in zip(recipe.variables, variables, strict=True):
        literals[at] = value
    if recipe.is_native:
        return run_program(recipe.program, *inputs, *literals)
    registers = inputs + literals
    calls, (result,), *_ = recipe.program
    for operands, keywords, released, _uses in calls:
        function, *args = map(registers.__getitem__, operands)
        if not recipe.is_known:
            function = routed(function)
        if keywords:
            named = dict(zip(keywords, args[-len(keywords) :], strict=True))
            registers.append(function(*args[: -len(keywords)], **named))
        else:
            registers.append(function(*args))
        for register in released:
            registers[register] = None
    return registers[result]


def _copy(value: Any) -> Any:
    """What another task would get."""
    if _is_numeric(value):
        return value.copy("A")
    if type(value) is dict and all(map(_is_numeric, value.values())):
        # Partial results, which take longer to pickle than to compute.
        return {name: item.copy("A") for name, item in value.items()}
    try:
        head, *buffers = on_main(call_format.pickle_result)(value)
    except TypeError:
        # Separate tasks also pass an unpicklable result by reference.
        return value
    return on_main(serialization.loads)([head, *map(bytearray, buffers)])


def _is_numeric(value: object) -> bool:
    return type(value) is np.ndarray and value.dtype.kind in "biufc"
