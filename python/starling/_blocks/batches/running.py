"""Runs a batch on a worker. Each step sees the values that it would see as a task of its own.

Pickles name `Recipe` and `run_batch`, from protocol 13 on.
"""

from __future__ import annotations

import functools
import math
import pickle
from collections.abc import Sequence
from typing import Any, NamedTuple, TypeAlias

from starling._blocks.program import Program, StoredProgram, run_program
from starling._protocol import serialization
from starling._protocol.fused_steps import CallList, WiredStep, run_calls, run_steps
from starling._protocol.main_thread import on_main, routed


class Recipe(NamedTuple):
    """What the steps of one form share."""

    program: StoredProgram
    is_native: bool
    """True if its calls are offered to the rules."""
    preserves_inputs: bool
    """True if it changes none of its arguments."""
    literals: list[Any]
    """If it may change them: the pieces of their pickle. The variables are then pickled too, so steps share nothing."""
    variables: tuple[int, ...]
    """The indices of the literals that each step brings."""


Step: TypeAlias = tuple[Recipe, tuple[int, ...], Any, Any]
"""Also the registers of its inputs, its variables, and its key if a function might ask for that."""


def run_batch(steps: Sequence[Step], picks: Sequence[tuple[int, int]], outputs: Sequence[int], *inputs: Any) -> Any:
    """Returns the only output, or the tuple of several. A *pick* is an item of an input that is such a tuple.

    The numbers of the steps' inputs count the task's inputs, the picks, and then the result of each step.
    """
    values = dict(enumerate([*inputs, *(inputs[source][item] for source, item in picks)]))
    # The blocks of a batch are small, so copying one is faster than finding out who else has it.
    run_steps(_wire_steps(steps, len(inputs), len(outputs)), values, copied_bytes_max=math.inf)
    results = tuple([values[output] for output in outputs])
    return results if len(results) > 1 else results[0]


def _wire_steps(steps: Sequence[Step], input_count: int, output_count: int) -> list[WiredStep]:
    last_uses: dict[int, int] = {}
    for position, (_, sources, _, _) in enumerate(steps):
        last_uses.update(dict.fromkeys(sources, position))
    released: list[list[int]] = [[] for _ in steps]
    for source, position in last_uses.items():
        released[position].append(source)
    call_lists: dict[int, CallList] = {}
    wired = []
    for position, (recipe, sources, variables, key) in enumerate(steps):
        if not recipe.is_native and id(recipe) not in call_lists:
            call_lists[id(recipe)] = _to_call_list(Program.load(recipe.program))
        run = functools.partial(_run_step, recipe, call_lists.get(id(recipe)), variables)
        # An unknown function is the only step of its batch, so the inputs are its own. Picks may share their memory.
        isolated = () if recipe.preserves_inputs else [source for source in sources if source >= input_count]
        # The layout of an array decides the order of sums. The task's own result gets its layout when it is pickled.
        settles = output_count > 1 or position < len(steps) - 1
        wired.append(WiredStep(run, sources, isolated, released[position], key, settles=settles))
    return wired


def _to_call_list(program: Program) -> CallList:
    """The results of the calls are the last registers, so negative numbers name them whatever precedes them."""
    calls = []
    for output, call in enumerate(program.calls, -len(program.calls)):
        first_named = len(call.operands) - len(call.keywords)
        named = tuple(zip(call.keywords, call.operands[first_named:], strict=True))
        calls.append((output, call.function, call.operands[1:first_named], named, call.released))
    return (), (None,) * len(calls), tuple(calls), program.results[0]


def _run_step(recipe: Recipe, call_list: CallList | None, variables: Any, inputs: list[Any]) -> Any:
    """A native step has no call list."""
    if recipe.preserves_inputs:
        literals = recipe.literals.copy()
    else:
        head, *buffers = recipe.literals
        literals = on_main(serialization.loads)([head, *map(bytearray, buffers)])[0]
        variables = on_main(pickle.loads)(variables)
    for at, value in zip(recipe.variables, variables, strict=True):
        literals[at] = value
    if call_list is None:
        return run_program(recipe.program, *inputs, *literals)
    return run_calls(call_list, literals, inputs, route=None if recipe.preserves_inputs else routed)
