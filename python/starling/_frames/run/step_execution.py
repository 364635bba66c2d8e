"""Runs a *stage*: row-wise steps that pandas computes in the middle of a query (see `translate/python_steps.py`).

Usually the engine stores the stage's inputs, and a task adds the steps' columns to each partition. If the inputs have
few distinct values, the client computes the steps for those instead, and a `CASE` in the query looks the results up.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa

from starling._frames.convert import MetaMismatch, Shape
from starling._frames.decline import Decline
from starling._frames.dtypes import NUMBERS, Dtype, Kind, arrow_type, kind_of, same_dtype
from starling._frames.plan.fragment import Fragment
from starling._frames.plan.outcomes import PlanOutdated, ReplanReason
from starling._frames.tasks import step_tasks
from starling._frames.translate import failures
from starling._frames.translate.column import cast_to, literal, require_column
from starling._frames.translate.frame import Shuffle
from starling._frames.translate.python_steps import KEY_KINDS, Evaluation, PythonSteps
from starling._frames.translate.sql import Statement
from starling._sql.arrow_exchange import Partitions, TemporaryTable, fetch_rows, store_rows

if TYPE_CHECKING:
    from starling.client import Client
    from starling.future import Future

_CASES_MAX: Final = 512
"""The most distinct values for a lookup. The engine takes about 75 µs to plan each branch of a `CASE`."""


class _StageOutput(NamedTuple):
    """What the tasks of a stage have produced. It is kept in the `Findings`, so that later plans reuse it."""

    futures: list[Future]
    passed_fields: list[pa.Field]
    """The columns that the tasks pass through unchanged."""
    reports: list[tuple[int, list[Dtype]]]
    """For each partition, its length and the dtypes of the added columns."""


def make_stage_runs(
    client: Client, steps: PythonSteps, stored: Sequence[Statement], fragments: Sequence[Fragment]
) -> dict[str | None, StageRun]:
    """Returns a run for each of the `stored` statements that is a stage, by the name of its table."""
    # The partitions of groups do not show how the rows were partitioned before the grouping.
    shows_partitions = any(
        fragment.partition_column and fragment.frame.shuffle is not Shuffle.GROUPS for fragment in fragments
    )
    runs = {}
    for position, statement in enumerate(stored):
        if statement.added:
            runs[statement.stored_as] = StageRun(client, steps, statement, stored[:position], shows_partitions)
    return runs


class StageRun:
    """Runs one stage. `statement` selects its inputs, and runs after the `earlier` statements.

    `shows_partitions` is true if the program can observe single partitions, and so the dtypes that each one has.
    """

    def __init__(
        self,
        client: Client,
        python_steps: PythonSteps,
        statement: Statement,
        earlier: Sequence[Statement],
        shows_partitions: bool,
    ) -> None:
        self._client = client
        self._python_steps = python_steps
        self._statement = statement
        self._shows_partitions = shows_partitions
        self._step_names = python_steps.needed_for(statement.added)
        """The steps whose columns the stage adds, and those that they read. A step has the name of its column."""
        self._steps = [python_steps.steps[name] for name in self._step_names]
        self._stage = python_steps.stages[self._step_names[0]]
        self._reads_stored_table = any(other.stored_as in statement.names for other in earlier)

        earlier_sql = [other.sql for other in earlier]
        step_keys = [step.key for step in self._steps]
        self._output_key = (*earlier_sql, statement.sql, *statement.added, *step_keys)
        """Identifies the stage's output among all plans of the computation."""

    @property
    def has_run(self) -> bool:
        """True if an earlier plan of this computation has run the same stage."""
        return self._output_key in self._python_steps.results.partitions

    def try_lookups(self, tables: Mapping[str, TemporaryTable]) -> bool:
        """Replaces the stage by a `CASE` for each of its columns, if its inputs have few distinct values.

        Returns true if it has done so. The caller must then build its statements again.
        """
        if not self._allows_lookups():
            return False
        inputs = self._find_input_shapes(self._step_names)
        if any(kind_of(shape.dtypes[0]) not in KEY_KINDS for shape in inputs.values()):
            return False

        formulas: dict[str, str] = {}
        for input_name in inputs:
            values = self._fetch_distinct_values(input_name, tables)
            if len(values) > _CASES_MAX:
                self._replan_if_tasks_are_faster(tables)
                return False
            lookups = self._build_lookups(input_name, values)
            if lookups is None:
                return False
            formulas |= lookups
        self._stage.extension.formulas = formulas
        return True

    def _allows_lookups(self) -> bool:
        if self.has_run:
            return False
        # A lookup evaluates the inputs twice. That costs less than sending all rows through tasks, unless a join or a
        # grouping computes them. And stored tables do not exist yet when the distinct values are fetched.
        if self._statement.is_costly or self._reads_stored_table:
            return False
        for step in self._steps:
            if step.evaluation is not Evaluation.DISTINCT_VALUES or step.needs_order:
                return False
            # The step's dtype may differ between partitions, but a lookup has only one.
            if self._shows_partitions and step.needs_layout:
                return False
        return not self._has_operand_of_varying_dtype()

    def _has_operand_of_varying_dtype(self) -> bool:
        """True if a step reads the result of another step, whose dtype may differ between partitions. The later step
        could tell the integers of one partition from the floats of another."""
        operands: set[str] = set()
        for name in self._step_names:
            operands.update(self._python_steps.operand_names[name])
        for name in operands.intersection(self._step_names):
            step = self._python_steps.steps[name]
            if step.is_pure_function:
                return True
            if step.needs_layout and kind_of(self._python_steps.dtype_of(name)) in NUMBERS:
                return True
        return False

    def _fetch_distinct_values(self, input_name: str, tables: Mapping[str, TemporaryTable]) -> pa.Table:
        """Fetches at most one more value than a lookup may have, which shows that there are too many."""
        statement = self._statement
        select = f"SELECT DISTINCT {input_name} FROM ({statement.select}) LIMIT {_CASES_MAX + 1}"
        sql = Statement(select, ctes=statement.ctes).sql
        used_tables = {name: table for name, table in tables.items() if name in statement.names}
        return fetch_rows(self._client, sql, used_tables)

    def _replan_if_tasks_are_faster(self, tables: Mapping[str, TemporaryTable]) -> None:
        """Raises `PlanOutdated` if the planner has accepted the steps only because it expected a lookup."""
        # If some tables are already in memory, tasks would repeat the work of producing them.
        has_started = any(isinstance(table, Partitions) for table in tables.values())
        if self._python_steps.needs_lookup.issuperset(self._steps) and not has_started:
            for step in self._steps:
                failures.record_many_values(step.expr._name)
            raise PlanOutdated(ReplanReason.MANY_VALUES)

    def _build_lookups(self, input_name: str, values: pa.Table) -> dict[str, str] | None:
        """Computes the columns that depend on this input for its distinct `values`, and returns the SQL of each.

        Returns None if a lookup cannot give the results of Dask's tasks.
        """
        python_steps = self._python_steps
        columns = []
        for name in self._statement.added:
            if input_name in self._find_input_shapes(python_steps.needed_for([name])):
                columns.append(name)

        compute = self._make_computation(columns, order=[], passed=[input_name])
        results, dtypes = compute(values)
        for name, dtype in zip(columns, dtypes, strict=True):
            if python_steps.steps[name].is_pure_function and not _is_dtype_of_any_subset(results[name], dtype):
                return None
        self._confirm_dtypes(columns, [(len(values), dtypes)])

        sql_by_input = {name: sql for sql, name in self._stage.inputs.items()}
        lookups = {}
        try:
            for name in columns:
                dtype = python_steps.dtype_of(name)
                lookups[name] = _build_case(sql_by_input[input_name], results[input_name], results[name], dtype)
        except Decline:
            # A value has no SQL literal.
            return None
        return lookups

    def run(self, take_inputs: Callable[[Statement], Mapping[str, TemporaryTable]]) -> Partitions:
        """Runs the stage with tasks, unless it has run, and returns its table.

        `take_inputs` returns the tables that a statement reads. Raises `PlanOutdated` if a step has another dtype than
        the plan assumes.
        """
        outputs = self._python_steps.results.partitions
        if not self.has_run:
            outputs[self._output_key] = self._run_tasks(take_inputs(self._statement))
        output: _StageOutput = outputs[self._output_key]
        added = self._statement.added
        self._confirm_dtypes(added, output.reports)

        # The planned dtypes are those of the concatenated partitions, so single partitions may still need a cast.
        planned_dtypes = [self._python_steps.dtype_of(name) for name in added]
        arrow_types = {name: arrow_type(dtype) for name, dtype in zip(added, planned_dtypes, strict=True)}
        cast = partial(step_tasks.cast_columns, arrow_types)
        futures = []
        for future, (_, dtypes) in zip(output.futures, output.reports, strict=True):
            if all(map(same_dtype, dtypes, planned_dtypes)):
                futures.append(future)
            else:
                futures.append(self._client.submit(cast, future, pure=False))
        schema = pa.schema([*output.passed_fields, *arrow_types.items()])
        return Partitions(futures, schema)

    def _run_tasks(self, tables: Mapping[str, TemporaryTable]) -> _StageOutput:
        """Stores the stage's inputs, submits a task for each partition, and waits for their reports."""
        client = self._client
        statement = self._statement
        layout = self._stage.layout
        if layout and any(step.needs_layout for step in self._steps):
            # Each task must get the rows of one of Dask's partitions, and sorts them into Dask's order.
            input_names = self._stage.inputs
            partition_column = input_names[layout.partition] if layout.partition else None
            rows = store_rows(
                client, statement.sql, tables, count=layout.npartitions, partition_column=partition_column
            )
            order = [input_names[sql] for sql in layout.order]
        else:
            rows = store_rows(client, statement.sql, tables)
            order = []

        compute = self._make_computation(statement.added, order, statement.passed)
        futures = client.map(partial(step_tasks.append_columns, compute), rows, pure=False)
        passed_fields = [rows.schema.field(name) for name in statement.passed]
        # The workers can now free each stored partition as soon as its task has finished.
        del rows
        reports = client.gather(client.map(step_tasks.describe_columns, futures, pure=False))
        return _StageOutput(futures, passed_fields, reports)

    def _make_computation(
        self, added: Sequence[str], order: Sequence[str], passed: Sequence[str]
    ) -> Callable[[pa.Table], tuple[pa.Table, list[Dtype]]]:
        """Returns a function that sorts a table by the columns in `order`, and runs the steps on it. The function
        returns a table of the columns `passed` and `added`, and the dtypes of the latter."""
        names = self._python_steps.needed_for(added)
        calls = []
        for name in names:
            step = self._python_steps.steps[name]
            operand_names = self._python_steps.operand_names[name]
            takes_distinct_values = step.evaluation is Evaluation.DISTINCT_VALUES
            # This is a plain tuple, since workers of earlier releases unpickle it.
            calls.append((name, step.function, operand_names, takes_distinct_values))
        return partial(step_tasks.compute_columns, calls, self._find_input_shapes(names), order, passed, added)

    def _find_input_shapes(self, step_names: Sequence[str]) -> dict[str, Shape]:
        """Returns the operands of these steps that come from the engine, and how to convert each to a series."""
        steps = self._python_steps.steps
        shapes = {}
        for name in step_names:
            operand_names = self._python_steps.operand_names[name]
            for operand_name, operand in zip(operand_names, steps[name].operands, strict=True):
                if operand_name not in steps:
                    shapes[operand_name] = Shape(pd.Series(dtype=float), [require_column(operand).dtype], [])
        return shapes

    def _confirm_dtypes(self, step_names: Sequence[str], reports: Sequence[tuple[int, Sequence[Dtype]]]) -> None:
        """If these steps have other dtypes than the plan assumes, records the real ones and raises `PlanOutdated`.

        `reports` has the length of each partition, and the dtypes of the steps in it.
        """
        recorded = self._python_steps.results.dtypes
        corrections = {}
        for position, name in enumerate(step_names):
            lengths_and_dtypes = [(length, dtypes[position]) for length, dtypes in reports]
            dtype = common_dtype(lengths_and_dtypes, self._shows_partitions)
            if same_dtype(dtype, self._python_steps.dtype_of(name)):
                continue
            step = self._python_steps.steps[name]
            # A dtype is corrected only once, so that planning ends.
            if step.key in recorded:
                raise MetaMismatch(f"{step.title} has given {recorded[step.key]}, and then {dtype}")
            corrections[step.key] = dtype
        if corrections:
            recorded.update(corrections)
            raise PlanOutdated(ReplanReason.DTYPES)


def common_dtype(lengths_and_dtypes: Sequence[tuple[int, Dtype]], shows_partitions: bool) -> Dtype:
    """Returns the dtype that a column has after Dask has concatenated partitions with these lengths and dtypes.

    Returns `object`, which the engine does not support, if no one dtype can stand for those of the partitions.
    """
    # Empty partitions count only if the program can observe them, or if there are no others.
    dtypes = [dtype for length, dtype in lengths_and_dtypes if length or shows_partitions]
    if not dtypes:
        dtypes = [dtype for _, dtype in lengths_and_dtypes]
    if all(same_dtype(dtype, dtypes[0]) for dtype in dtypes):
        return dtypes[0]
    kinds = set(map(kind_of, dtypes))
    can_be_promoted = kinds <= NUMBERS or kinds == {Kind.TIMESTAMP}
    if shows_partitions or not can_be_promoted:
        return np.dtype(object)
    return pd.concat([pd.Series(dtype=dtype) for dtype in set(dtypes)]).dtype


def _is_dtype_of_any_subset(results: pa.ChunkedArray, dtype: Dtype) -> bool:
    """True if pandas would infer the same dtype for a partition with only some of a function's results. That is not
    certain for floats, since the function may have returned some of them as integers."""
    return not results.null_count and kind_of(dtype) in (Kind.STRING, Kind.INTEGER, Kind.BOOLEAN)


def _build_case(operand: str, keys: pa.ChunkedArray, results: pa.ChunkedArray, dtype: Dtype) -> str:
    """Returns SQL that maps each of the `keys` to its result. The keys must be all the values of the SQL `operand`."""
    result_by_key = dict(zip(_to_literals(keys), _to_literals(results), strict=True))
    # `WHEN NULL` never matches, so the result for NULL goes in the `ELSE`. Keys with the same result need no branch.
    default = result_by_key.pop("NULL", "NULL")
    branches = [f"WHEN {key} THEN {result}" for key, result in result_by_key.items() if result != default]
    if branches:
        if pa.types.is_timestamp(keys.type):
            operand = f"arrow_cast({operand}, 'Int64')"
        sql = f"CASE {operand} {' '.join(branches)} ELSE {default} END"
    else:
        sql = default
    if kind_of(dtype) is Kind.STRING:
        return f"CAST({sql} AS VARCHAR)"
    return cast_to(sql, dtype)


def _to_literals(values: pa.ChunkedArray) -> list[str]:
    """Returns the SQL literal of each value. Timestamps become integers."""
    if pa.types.is_timestamp(values.type):
        values = values.cast(pa.int64())
    return ["NULL" if value is None else literal(value).sql for value in values.to_pylist()]
