"""Turns tasks into the steps of batches."""

from __future__ import annotations

import pickle
from typing import Any, Final

import numpy as np

from starling._blocks.batches.running import Recipe, Step
from starling._blocks.graph.forms import Form
from starling._blocks.graph.program_layers import ProgramLayer
from starling._blocks.graph.table import TaskTable
from starling._blocks.program import Program
from starling._dask_compat.lazy_tasks import ChainTask
from starling._dask_compat.sources import Repeat, repeat_for
from starling._protocol import call_format, serialization, wire
from starling._protocol.load_hooks import may_load_slowly

_LITERAL_BYTES_MAX: Final = 64 * 1024
"""Each batch has its literals. Larger ones are better sent once, in a template."""


class Recipes:
    def __init__(self, table: TaskTable) -> None:
        self._table = table
        self._by_form: dict[Form, Recipe | None] = {}

    def can_be_step(self, task: int) -> bool:
        form = self._table.form_of(task)
        if form not in self._by_form:
            self._by_form[form] = self._build(task, form)
        recipe = self._by_form[form]
        if recipe is None:
            return False
        return recipe.preserves_inputs or form.are_variables_immutable or _is_data(self._variables_of(task, recipe))

    def step_of(self, task: int, sources: tuple[int, ...]) -> Step:
        """For a task that can be one."""
        recipe = self._by_form[self._table.form_of(task)]
        assert recipe is not None
        variables = self._variables_of(task, recipe)
        if recipe.preserves_inputs:
            return recipe, sources, variables, None
        node = self._table.node_of(task)
        key = node.fused_key() if type(node) is ChainTask else self._table.keys[task]
        return recipe, sources, pickle.dumps(variables, 5), key

    def _variables_of(self, task: int, recipe: Recipe) -> tuple[object, ...]:
        return tuple(map(self._table.literals_of(task).__getitem__, recipe.variables)) if recipe.variables else ()

    def _build(self, task: int, form: Form) -> Recipe | None:
        code = form.code
        constants = [None if at in form.variables else literal for at, literal in enumerate(form.example)]
        if sum(literal.nbytes for literal in constants if type(literal) is np.ndarray) > _LITERAL_BYTES_MAX:
            return None
        literals = constants if code.preserves_inputs else _pickle_constants(constants, has_sources=bool(code.reads))
        if literals is None:
            return None
        variables = tuple(sorted(form.variables))
        layer = getattr(self._table.node_of(task), "layer", None)
        if type(layer) is ProgramLayer:
            return Recipe(layer.program, True, code.preserves_inputs, literals, variables)
        program = Program(code.calls, code.results, private_results=(), size_min=0, compares=False)
        return Recipe(program.store(), False, code.preserves_inputs, literals, variables)


def _pickle_constants(constants: list[object], has_sources: bool) -> list[Any] | None:
    """`None` unless each step can cheaply load its own copy."""
    # Stored arrays count as slow, but a task of its own would load them too.
    examined = [literal for literal in constants if not has_sources or repeat_for(literal) is Repeat.NOTHING]
    if may_load_slowly(examined):
        return None
    try:
        pieces, futures = call_format.pickle_arguments(constants, None)
    except TypeError:
        # The error is reported when the task is sent.
        return None
    return None if futures or wire.nbytes(pieces) > _LITERAL_BYTES_MAX else list(map(bytes, pieces))


def _is_data(value: Any) -> bool:
    """True if a plain pickle holds it. That excludes futures."""
    kind = type(value)
    if kind in (tuple, list, dict):
        return all(map(_is_data, value.items() if kind is dict else value))
    if kind is np.ndarray:
        return not value.dtype.hasobject
    return kind in serialization.PLAIN or kind is slice or isinstance(value, (np.number, np.dtype))
