"""Hoists the calls that many tasks of a layer would repeat into a separate task, which computes them once.

Dask fuses a broadcast operand into each task that takes it: for example the read of a mask, the cosine of a grid, or
the factorization of flox's labels. Here, brackets enclose one task::

    before                          after

                                    [s = cos(read(lat))]
    [mul(x0, cos(read(lat)))]       [mul(x0, s)]
    [mul(x1, cos(read(lat)))]       [mul(x1, s)]
    [mul(x2, cos(read(lat)))]       [mul(x2, s)]
    [mul(x3, cos(read(lat)))]       [mul(x3, s)]

Only reads, factorizations and the calls that depend on them are considered costly enough for a task of their own.
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.graph.code import Extract, TaskCode, facts_of
from starling._blocks.graph.forms import Form
from starling._blocks.graph.outcomes import number_outcomes
from starling._blocks.graph.table import TaskTable
from starling._blocks.graph.task_facts import TaskFacts
from starling._dask_compat.joins import ONLY_COMPUTES, Facts, Join, may_join
from starling._dask_compat.known_functions import CallRole
from starling._graph.graph import Key

_SHARING_MIN: Final = 4
"""A value gets a task of its own if, on average, at least this many tasks share it."""
_COSTLY_ROLES: Final = (CallRole.READS_BLOCK, CallRole.FACTORIZES)


def hoist_invariants(table: TaskTable, fusible: set[Key], facts: TaskFacts, has_separate_outcomes: bool) -> None:
    """Moves the costly calls that the tasks of a layer share into new tasks, which are appended to the table."""
    candidates: dict[Form, dict[int, frozenset[int]]] = {}
    for form in table.distinct_forms():
        if _may_hoist(form.code, facts.has_retries) and (registers := _find_candidates(form)):
            candidates[form] = registers
    if not candidates:
        return
    outcomes = []
    if has_separate_outcomes:
        outcomes = number_outcomes(table.sources, table.traverse().order, set(table.wanted))
    groups: dict[Hashable, list[int]] = defaultdict(list)
    for task in np.flatnonzero(table.select_forms(candidates)).tolist():
        if table.keys[task] in fusible:
            # If a task must not share a read with the tasks of other futures, it is grouped by its futures too.
            outcome = outcomes[task] if outcomes and not _may_hoist_for_futures(task, facts) else None
            groups[table.layers[task], table.forms[task], outcome].append(task)
    for number, members in enumerate(groups.values()):
        if len(members) >= _SHARING_MIN:
            group = _Group(table, members)
            group.hoist(candidates[group.form], f"shared-{table.layers[members[0]]}-{number}")


def _find_candidates(form: Form) -> dict[int, frozenset[int]]:
    """Returns the costly registers that tasks might share, each with the inputs and variables that determine it."""
    code = form.code
    unique = {code.input_count + at for at in form.unique_variables}
    # For each register, the inputs and variables on which it depends. Tasks that agree in all of them can share the
    # register's value.
    deciding: list[frozenset[int]] = []
    for register in range(code.value_count):
        may_vary = register < code.input_count or register - code.input_count in form.variables
        deciding.append(frozenset([register] if may_vary else []))
    costly: set[int] = set()
    for register, instruction in enumerate(code.instructions, code.value_count):
        deciding.append(frozenset().union(*(deciding[operand] for operand in instruction.operands)))
        if instruction.role in _COSTLY_ROLES or not costly.isdisjoint(instruction.operands):
            costly.add(register)
    # A value that depends on a slice that is unique to each task is never shared.
    return {register: deciding[register] for register in costly if unique.isdisjoint(deciding[register])}


def _may_hoist(code: TaskCode, has_retries: bool) -> bool:
    """True if the code has a costly call that may be hoisted.

    The last instruction computes the task's own result, so it is never hoisted, and it is allowed to be a write.
    """
    inner = code.instructions[:-1]
    if not any(instruction.role in _COSTLY_ROLES for instruction in inner):
        return False
    remaining = Facts(may_change_inputs=code.facts.may_change_inputs)
    return bool(may_join(facts_of(inner), remaining, Join.HOISTED, has_retries))


def _may_hoist_for_futures(task: int, facts: TaskFacts) -> bool:
    """True if the task may share hoisted reads with the tasks of other futures.

    The task's code has already passed `_may_hoist`, so only the sources of its reads are checked.
    """
    hoisted = Facts(reads=facts.of(task).reads)
    return bool(may_join(hoisted, ONLY_COMPUTES, Join.HOISTED_FOR_FUTURES, facts.has_retries))


class _Group:
    """Tasks of one layer and one form."""

    def __init__(self, table: TaskTable, members: list[int]) -> None:
        self._table = table
        self._members = members
        self.form = table.form_of(members[0])
        self._columns: dict[int, list[Hashable]] = {}
        self._new_forms: dict[TaskCode, Form] = {}

    def hoist(self, candidates: Mapping[int, frozenset[int]], name: str) -> None:
        table = self._table
        code = self.form.code
        # Registers that depend on the same inputs and variables repeat together.
        repeated = {}
        for deciding in set(candidates.values()):
            identities = self._identify(deciding)
            if len(set(identities)) * _SHARING_MIN <= len(identities):
                repeated[deciding] = identities
        shared = {register: repeated[deciding] for register, deciding in candidates.items() if deciding in repeated}
        # If the final result is shared too, hoisting would leave the tasks empty.
        if not shared or code.results[0] in shared:
            return
        rest = code.extract(code.results[0], shared)
        hoisted = {register: code.extract(register) for register in rest.inputs if register in shared}
        if not hoisted:
            return
        added: dict[Hashable, int] = {}
        for row, (task, literals) in enumerate(zip(self._members, self._literals, strict=True)):
            values = dict(enumerate((*table.inputs[task], *literals)))
            for register, part in hoisted.items():
                identity = register, shared[register][row]
                if identity not in added:
                    added[identity] = table.add((f"{name}-{register}", len(added)), *self._bind(part, values))
                values[register] = added[identity]
            table.replace(task, *self._bind(rest, values))

    @functools.cached_property
    def _literals(self) -> list[Sequence[object]]:
        return [self._table.literals_of(task) for task in self._members]

    def _identify(self, registers: frozenset[int]) -> Sequence[Hashable]:
        """Returns a value for each task, which is equal for two tasks only if they agree in all these registers."""
        if not registers:
            return [()] * len(self._members)
        columns = [self._column(register) for register in registers]
        return list(zip(*columns, strict=True))

    def _column(self, register: int) -> list[Hashable]:
        """The identity of an input or a literal in each task."""
        if register not in self._columns:
            at = register - self.form.code.input_count
            if at < 0:
                self._columns[register] = [self._table.inputs[task][register] for task in self._members]
            else:
                self._columns[register] = [_identity(literals[at]) for literals in self._literals]
        return self._columns[register]

    def _bind(self, part: Extract, values: Mapping[int, Any]) -> tuple[Form, tuple[int, ...], list[object]]:
        """The form, the inputs and the literals of a task that runs the part."""
        literals = [values[register] for register in part.literals]
        if part.code not in self._new_forms:
            self._new_forms[part.code] = Form(part.code, literals)
        inputs = tuple([values[register] for register in part.inputs])
        return self._new_forms[part.code], inputs, literals


def _identity(literal: object) -> Hashable:
    """Returns a value that is equal only for interchangeable literals."""
    if type(literal) is tuple:
        return tuple(map(_identity, literal))
    if type(literal) is slice:
        return slice, _identity((literal.start, literal.stop, literal.step))
    return (int, literal) if type(literal) is int else id(literal)
