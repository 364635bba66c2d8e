"""Runs the fragments of a plan, and substitutes their results into the expressions."""

from __future__ import annotations

import itertools
import uuid
from collections import Counter
from typing import TYPE_CHECKING, Any, ClassVar

from starling._dask_compat.expressions import Blockwise, BlockwiseIO, ExprSequence, Task, TaskRef
from starling._frames import convert
from starling._frames.expressions import Expr
from starling._frames.fragment import Fragment
from starling._frames.hash_check import check_hash
from starling._frames.partitioning import HASH_FUNCTION
from starling._frames.planner import Plan, make_plan
from starling._frames.sql import Statement, names_in
from starling._frames.translator import FileTable
from starling._frames.writing import run_write
from starling._sql.arrow_exchange import Partitions, fetch_rows, store_rows

if TYPE_CHECKING:
    from starling.client import Client


class FromEngine(BlockwiseIO):  # type: ignore[misc]
    """The result of a fragment: Arrow tables, or futures of them. Their conversion is fused with the next step."""

    _parameters: ClassVar = ["tables", "result_shape", "example", "bounds"]
    _funcname = "from_engine"

    @property
    def _meta(self) -> Any:
        return self.example

    def _divisions(self) -> tuple[Any, ...]:
        return self.bounds or (None,) * (len(self.tables.items) + 1)

    @property
    def unique_partition_mapping_columns_from_shuffle(self) -> Any:
        """Dask uses this to decide whether later steps shuffle again."""
        return self.tables.replaced.unique_partition_mapping_columns_from_shuffle

    def __dask_tokenize__(self) -> str:
        return str(self.tables.token)

    def _task(self, name: Any, index: int) -> Any:
        return Task(name, convert.to_pandas, self.tables.items[index], self.result_shape)


class _Tables:
    """Hides a fragment and its result from Dask, which would search and hash them at each step of its optimizer."""

    def __init__(self, items: list[Any], replaced: Expr) -> None:
        self.items, self.replaced, self.token = items, replaced, uuid.uuid4().hex

    def __dask_tokenize__(self) -> str:
        return self.token


class ToEngine(Blockwise):  # type: ignore[misc]
    """Converts each partition to Arrow, in the task that computes it."""

    _parameters: ClassVar = ["frame", "fields", "token"]
    _funcname = "to_engine"

    @property
    def _meta(self) -> Any:
        return self.frame._meta

    @property
    def _name(self) -> str:
        return f"{self._funcname}-{self.deterministic_token}"

    def _task(self, name: Any, index: int) -> Any:
        partition = TaskRef((self.frame._name, index))
        if self.frame.ndim == 2:
            return Task(name, convert.frame_to_arrow, partition, index, self.fields, tuple(self._meta.columns))
        return Task(name, convert.to_arrow, partition, index, self.fields, 1)


def run_plan(client: Client, plan: Plan) -> list[Expr]:
    """Waits for the fragments. Returns the roots with the fragments replaced by their results."""
    if plan.write:
        run_write(client, plan.write)
        return [None]
    fully_matched: set[str] = set()
    while plan.fragments:
        outcome = _PlanRun(client, plan).run()
        if not isinstance(outcome, set):
            return plan.rest(outcome)
        fully_matched |= outcome
        plan = make_plan(plan.request, fully_matched)
    return plan.roots


def local_result(expr: Expr) -> Any:
    """The value of a root if the client has it already, or else the root."""
    is_here = isinstance(expr, FromEngine) and hasattr(expr.tables.items[0], "schema")
    return convert.to_pandas(expr.tables.items[0], expr.result_shape) if is_here else expr


class _PlanRun:
    def __init__(self, client: Client, plan: Plan) -> None:
        self._client, self._plan = client, plan
        files = {name: it.source for name, it in plan.translator.tables.items() if isinstance(it, FileTable)}
        self._tables: dict[str, Any] = files
        self._readers_left: Counter[str] = Counter()

    def run(self) -> dict[str, Expr] | set[str]:
        """The results by the names of the fragments, or the sides of outer joins that have no unmatched rows."""
        translator, fragments = self._plan.translator, list(self._plan.fragments.values())
        checks = dict(
            check for name, check in translator.unmatched_checks.items() if any(name in it.names for it in fragments)
        )
        shared, wanted = translator.steps.statements([*checks.values(), *(fragment.select for fragment in fragments)])
        if any(f"{HASH_FUNCTION}(" in statement.sql for statement in (*shared, *wanted)):
            check_hash(self._client)
        self._readers_left.update(name for statement in (*shared, *wanted) for name in statement.names)
        self._submit_sources(names_in(itertools.chain(shared, wanted)))
        for statement in shared:
            rows = store_rows(*self._arguments(statement))
            self._tables[statement.stored_as or ""] = Partitions(rows, rows.schema)
        complete = {side for side, it in zip(checks, wanted, strict=False) if not len(fetch_rows(*self._arguments(it)))}
        pairs = zip(fragments, wanted[len(checks) :], strict=True)
        return complete or {fragment.expr._name: self._deliver(fragment, statement) for fragment, statement in pairs}

    def _submit_sources(self, names: set[str]) -> None:
        """Submits the Python tables as one graph, so that shared tasks run once."""
        fields, request = self._plan.python_sources(names)
        if not fields:
            return
        roots, token = run_plan(self._client, make_plan(request)), uuid.uuid4().hex
        graph = ExprSequence(*(ToEngine(*each, token) for each in zip(roots, fields.values(), strict=True))).optimize()
        futures = self._client.get(graph, graph.__dask_keys__(), sync=False)
        for name, partitions in zip(fields, futures, strict=True):
            self._tables[name] = Partitions(partitions, convert.schema_of(fields[name]))

    def _arguments(self, statement: Statement) -> tuple[Client, str, dict[str, Any]]:
        """The last reader of partitions lets the workers free each one when it is read."""
        tables = {name: table for name, table in self._tables.items() if name in statement.names}
        self._readers_left.subtract(tables.keys())
        for name, table in tables.items():
            if isinstance(table, Partitions):
                table.release = not self._readers_left[name]
        return self._client, statement.sql, tables

    def _deliver(self, fragment: Fragment, statement: Statement) -> Expr:
        if fragment.goes_to_client:
            tables = [fetch_rows(*self._arguments(statement))]
        else:
            tables = list(
                store_rows(*self._arguments(statement), (), fragment.frame.npartitions, fragment.partition_column)
            )
        return FromEngine(_Tables(tables, fragment.expr), fragment.shape, fragment.expr._meta, fragment.divisions)
