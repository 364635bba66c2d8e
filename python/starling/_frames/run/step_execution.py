"""Runs a stage of `python_steps`: its query and a task for each partition, or a lookup of few distinct values."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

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
from starling._sql.arrow_exchange import Partitions, fetch_rows, store_rows

if TYPE_CHECKING:
    from starling.client import Client

_CASES_MAX: Final = 512
"""The engine takes about 75 µs to plan each."""


def stage_runs(
    client: Client, steps: PythonSteps, shared: Sequence[Statement], fragments: Sequence[Fragment]
) -> dict[str | None, StageRun]:
    """The stages among the statements that store tables, by the names of those."""
    shows_partitions = any(item.partition_column and item.frame.shuffle is not Shuffle.GROUPS for item in fragments)
    return {
        statement.stored_as: StageRun(client, steps, shared[: i + 1], shows_partitions)
        for i, statement in enumerate(shared)
        if statement.added
    }


class StageRun:
    """Runs the last of the statements. `shows_partitions` is true if the program can see single partitions."""

    def __init__(
        self, client: Client, steps: PythonSteps, statements: Sequence[Statement], shows_partitions: bool
    ) -> None:
        self._client, self._steps, self._statement = client, steps, statements[-1]
        self._shows_partitions = shows_partitions
        self._names = steps.needed_for(self._statement.added)
        self._reads_stored_table = any(item.stored_as in self._statement.names for item in statements[:-1])
        texts = (item.sql for item in statements)
        self._key = *texts, *self._statement.added, *(steps.steps[name].key for name in self._names)

    @property
    def has_run(self) -> bool:
        """True if an earlier plan of this computation had the same stage."""
        return self._key in self._steps.results.partitions

    def try_formulas(self, tables: Mapping[str, Any]) -> bool:
        """If the operands have few distinct values, computes the steps here, and lets a `CASE` look the results up.

        That reads the operands twice, which costs less than a round trip of all rows unless a join precedes it.
        """
        statement, steps = self._statement, [self._steps.steps[name] for name in self._names]
        is_by_value = all(step.evaluation is Evaluation.DISTINCT_VALUES and not step.needs_order for step in steps)
        shows_dtypes = self._shows_partitions and any(step.needs_layout for step in steps)
        if self.has_run or not is_by_value or shows_dtypes or statement.is_costly or self._reads_stored_table:
            return False
        operands = {operand for name in self._names for operand in self._steps.operand_names[name]}
        for name in operands.intersection(self._names):
            # A later step may tell the integers of one partition from the floats of another.
            step = self._steps.steps[name]
            if step.is_pure_function or (step.needs_layout and kind_of(self._steps.dtype_of(name)) in NUMBERS):
                return False
        stage, formulas = self._steps.stages[self._names[0]], dict[str, str]()
        texts, shapes = {alias: text for text, alias in stage.inputs.items()}, self._shapes(self._names)
        if any(kind_of(shape.dtypes[0]) not in KEY_KINDS for shape in shapes.values()):
            return False
        for source in shapes:
            select = f"SELECT DISTINCT {source} FROM ({statement.select}) LIMIT {_CASES_MAX + 1}"
            select = Statement(select, ctes=statement.ctes).sql
            values = fetch_rows(
                self._client, select, {name: it for name, it in tables.items() if name in statement.names}
            )
            if len(values) > _CASES_MAX:
                # Tasks would repeat the work for tables that are already in memory.
                has_started = any(isinstance(table, Partitions) for table in tables.values())
                if self._steps.needs_lookup.issuperset(steps) and not has_started:
                    for step in steps:
                        failures.record_many_values(step.expr._name)
                    raise PlanOutdated(ReplanReason.MANY_VALUES)
                return False
            added = [name for name in statement.added if source in self._shapes(self._steps.needed_for([name]))]
            results, dtypes = self._computation(added, [], [source])(values)
            for name, dtype in zip(added, dtypes, strict=True):
                if self._steps.steps[name].is_pure_function and not _has_one_type(results[name], dtype):
                    return False
            self._confirm_dtypes(added, [(len(values), dtypes)])
            try:
                formulas |= {
                    it: _lookup(texts[source], results[source], results[it], self._steps.dtype_of(it)) for it in added
                }
            except Decline:
                return False
        stage.extension.formulas = formulas
        return True

    def run(self, arguments: Callable[[Statement], tuple[Client, str, dict[str, Any]]]) -> Partitions:
        if not self.has_run:
            self._steps.results.partitions[self._key] = self._compute(arguments(self._statement))
        futures, passed, reports = self._steps.results.partitions[self._key]
        added = self._statement.added
        self._confirm_dtypes(added, reports)
        expected = list(map(self._steps.dtype_of, added))
        types = dict(zip(added, map(arrow_type, expected), strict=True))
        cast = partial(step_tasks.cast_columns, types)
        futures = [
            future if all(map(same_dtype, dtypes, expected)) else self._client.submit(cast, future, pure=False)
            for future, (_, dtypes) in zip(futures, reports, strict=True)
        ]
        return Partitions(futures, pa.schema([*passed, *types.items()]))

    def _compute(self, arguments: tuple[Client, str, dict[str, Any]]) -> tuple[Any, ...]:
        steps, statement, stage = self._steps, self._statement, self._steps.stages[self._names[0]]
        layout = stage.layout if any(steps.steps[name].needs_layout for name in self._names) else None
        if layout:
            rows = store_rows(*arguments, (), layout.npartitions, layout.partition and stage.inputs[layout.partition])
        else:
            rows = store_rows(*arguments)
        order = [stage.inputs[text] for text in layout.order] if layout else []
        append = partial(step_tasks.append_columns, self._computation(statement.added, order, statement.passed))
        futures = self._client.map(append, rows, pure=False)
        passed = [rows.schema.field(name) for name in statement.passed]
        del rows
        return futures, passed, self._client.gather(self._client.map(step_tasks.describe_columns, futures, pure=False))

    def _computation(self, added: Sequence[str], order: Sequence[str], passed: Sequence[str]) -> Callable[..., Any]:
        steps, names = self._steps, self._steps.needed_for(added)
        calls = [
            (name, step.function, steps.operand_names[name], step.evaluation is Evaluation.DISTINCT_VALUES)
            for name, step in zip(names, map(steps.steps.__getitem__, names), strict=True)
        ]
        return partial(step_tasks.compute_columns, calls, self._shapes(names), order, passed, added)

    def _shapes(self, names: Sequence[str]) -> dict[str, Shape]:
        """How to convert each input of these steps."""
        return {
            source: Shape(pd.Series(dtype=float), [require_column(value).dtype], [])
            for name in names
            for source, value in zip(self._steps.operand_names[name], self._steps.steps[name].operands, strict=True)
            if source not in self._steps.steps
        }

    def _confirm_dtypes(self, names: Sequence[str], reports: Sequence[tuple[int, Sequence[Dtype]]]) -> None:
        """`reports` has the length of each partition, and the dtypes of these steps in it."""
        found, known = {}, self._steps.results.dtypes
        for i, name in enumerate(names):
            dtype = common_dtype([(rows, dtypes[i]) for rows, dtypes in reports], self._shows_partitions)
            step = self._steps.steps[name]
            if not same_dtype(dtype, self._steps.dtype_of(name)):
                if step.key in known:
                    raise MetaMismatch(f"{step.title} has given {known[step.key]}, and then {dtype}")
                found[step.key] = dtype
        if found:
            known.update(found)
            raise PlanOutdated(ReplanReason.DTYPES)


def common_dtype(reports: Sequence[tuple[int, Dtype]], shows_partitions: bool) -> Dtype:
    """The dtype after Dask has concatenated partitions of these lengths and dtypes. `object` is unsupported."""
    dtypes = [dtype for rows, dtype in reports if rows or shows_partitions] or [it for _, it in reports]
    if all(same_dtype(dtype, dtypes[0]) for dtype in dtypes):
        return dtypes[0]
    kinds = set(map(kind_of, dtypes))
    if shows_partitions or not (kinds <= NUMBERS or kinds == {Kind.TIMESTAMP}):
        return np.dtype(object)
    return pd.concat([pd.Series(dtype=dtype) for dtype in set(dtypes)]).dtype


def _has_one_type(results: pa.ChunkedArray, dtype: Dtype) -> bool:
    """True if pandas infers this dtype for any of these results too. Some floats may have been integers."""
    return not results.null_count and kind_of(dtype) in (Kind.STRING, Kind.INTEGER, Kind.BOOLEAN)


def _lookup(operand: str, keys: pa.ChunkedArray, results: pa.ChunkedArray, dtype: Dtype) -> str:
    """SQL that gives each key's result. The keys are all values of the operand."""
    cases = dict(zip(_literals(keys), _literals(results), strict=True))
    text = cases.pop("NULL", "NULL")
    if branches := "".join(f" WHEN {key} THEN {result}" for key, result in cases.items() if result != text):
        operand = f"arrow_cast({operand}, 'Int64')" if pa.types.is_timestamp(keys.type) else operand
        text = f"CASE {operand}{branches} ELSE {text} END"
    return f"CAST({text} AS VARCHAR)" if kind_of(dtype) is Kind.STRING else cast_to(text, dtype)


def _literals(values: pa.ChunkedArray) -> list[str]:
    items = (values.cast(pa.int64()) if pa.types.is_timestamp(values.type) else values).to_pylist()
    return ["NULL" if item is None else literal(item).sql for item in items]
