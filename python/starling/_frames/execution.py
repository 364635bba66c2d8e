"""Runs the fragments of a plan, and substitutes their results into the expressions."""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Collection
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

from starling._dask_compat.expressions import Blockwise, BlockwiseIO, ExprSequence, Task, TaskRef
from starling._frames import convert, failures
from starling._frames.broadcast_writing import BroadcastWritePlan, run_broadcast_write
from starling._frames.expressions import Expr, partition_bound
from starling._frames.finishing import are_built_in
from starling._frames.fragment import Fragment
from starling._frames.hash_check import check_hash
from starling._frames.join_writing import OLD_WORKER_ERRORS, JoinWritePlan, run_join_write
from starling._frames.partitioning import HASH_FUNCTION
from starling._frames.planner import Plan, make_plan
from starling._frames.read_failures import raise_read_error, switch_reader
from starling._frames.rules.parquet_tasks import ParquetTasks
from starling._frames.rules.persisted import PersistedTable
from starling._frames.self_checks import find_change
from starling._frames.source_checks import SourcePartitions, category_queries, check_categories, check_dtypes
from starling._frames.source_tasks import real_dtypes_to_arrow
from starling._frames.sql import Statement, names_in
from starling._frames.step_execution import PlanOutdated, StageRun, stage_runs
from starling._frames.translator import FileTable, TaskTable
from starling._frames.writing import run_write
from starling._sql.arrow_exchange import NumberedFiles, Partitions, fetch_or_store_rows, fetch_rows, store_rows
from starling.errors import ClusterLost, StarlingError

if TYPE_CHECKING:
    from starling.client import Client

_OLD_WORKERS: Final = "the workers lack the functions of pandas"
"""In the engine's error if a query needs a function that a node of protocol 10 does not have."""
_CHECKED_PARTITIONS_MAX: Final = 64
"""To check the dtypes of users' functions, the workers hold all partitions before the query starts."""


class FromEngine(BlockwiseIO):  # type: ignore[misc]
    """A fragment's result as a Dask expression: Arrow tables, or their futures. The conversion to pandas fuses with its
    consumer."""

    _parameters: ClassVar = ["tables", "result_shape", "example", "bounds"]
    _funcname = "from_engine"

    @property
    def _meta(self) -> Any:
        return self.example

    def _divisions(self) -> tuple[Any, ...]:
        return self.bounds or (None,) * (len(self.tables.items) + 1)

    @property
    def unique_partition_mapping_columns_from_shuffle(self) -> Any:
        """Dask uses this to decide whether later operations must shuffle again."""
        return self.tables.replaced.unique_partition_mapping_columns_from_shuffle

    def __dask_tokenize__(self) -> str:
        return str(self.tables.token)

    def _task(self, name: Any, index: int) -> Any:
        return Task(name, convert.to_pandas, self.tables.items[index], self.result_shape)


class _Tables:
    """An opaque wrapper for a fragment's result. Dask's optimizer would otherwise traverse and hash it in every
    pass."""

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


class ToEngineWithDtypes(ToEngine):
    """Reports the dtypes of each partition, which may differ from `meta`."""

    def _task(self, name: Any, index: int) -> Any:
        columns = tuple(self._meta.columns) if self.frame.ndim == 2 else None
        return Task(name, real_dtypes_to_arrow, TaskRef((self.frame._name, index)), index, self.fields, columns)


def run_plan(client: Client, plan: Plan) -> list[Expr]:
    """Waits for the fragments. Returns the roots with the fragments replaced by their results."""
    try:
        return _run_plan(client, plan)
    except StarlingError as error:
        if _OLD_WORKERS not in str(error):
            raise
        return plan.roots
    finally:
        plan.request.step_results.partitions.clear()


def _run_plan(client: Client, plan: Plan) -> list[Expr]:
    if isinstance(plan.write, JoinWritePlan):
        return _write_join(client, plan, plan.write)
    if plan.write:
        run_write(client, plan.write)
        return [None]
    roots, fully_matched = plan.roots, set[str]()
    while plan.fragments:
        run = _PlanRun(client, plan)
        try:
            outcome = run.run()
        except PlanOutdated:
            outcome = set()
        except ClusterLost:
            raise
        except StarlingError as error:
            if any(map(find_change, plan.postponed_checks)) or _record_failure(plan, error):
                outcome = set()
            elif switch_reader(plan.translator, run.names, error):
                continue
            else:
                raise_read_error(client, plan.translator, error)
                raise
        if not isinstance(outcome, set):
            return plan.remainder(outcome)
        run.keep_reads()
        fully_matched |= outcome
        plan = make_plan(plan.request, fully_matched)
    return roots


def _write_join(client: Client, plan: Plan, write: JoinWritePlan) -> list[Expr]:
    submit_tables = _PlanRun(client, plan).submit_tables
    try:
        if isinstance(write, BroadcastWritePlan):
            run_broadcast_write(client, write, submit_tables)
        else:
            run_join_write(client, write, submit_tables)
    except StarlingError as error:
        if not any(text in str(error) for text in OLD_WORKER_ERRORS):
            raise
        return run_plan(client, make_plan(replace(plan.request, may_write_join=False)))
    return [None]


def _pending(statements: list[Statement], stages: dict[str | None, StageRun]) -> list[Statement]:
    return [item for item in statements if item.stored_as not in stages or not stages[item.stored_as].has_run]


def _record_failure(plan: Plan, error: StarlingError) -> bool:
    """Returns true if the engine has refused a Parquet file, which a new plan leaves to Dask's reader."""
    names = {name for fragment in plan.fragments.values() for name in fragment.names}
    has_new_refusal = False
    for table in (table for name, table in plan.translator.tables.items() if name in names):
        if isinstance(table, (PersistedTable, ParquetTasks)) and convert.MetaMismatch.__name__ in str(error):
            failures.record_mismatch(table.expr._name, (field for field in table.fields if field.name in names))
        elif isinstance(table, FileTable) and isinstance(table.source, NumberedFiles) and "Parquet error" in str(error):
            has_new_refusal |= failures.record_refused_files(table.paths)
    return has_new_refusal


def is_in_client(expr: Expr) -> bool:
    """True for the result of a fragment whose rows have been fetched."""
    return isinstance(expr, FromEngine) and hasattr(expr.tables.items[0], "schema")


def local_result(expr: Expr) -> Any:
    """Converts a result that is already in the client to pandas. Any other expression is returned unchanged."""
    return convert.to_pandas(expr.tables.items[0], expr.result_shape) if is_in_client(expr) else expr


class _PlanRun:
    def __init__(self, client: Client, plan: Plan) -> None:
        self._client, self._plan = client, plan
        files = {name: item.source for name, item in plan.translator.tables.items() if isinstance(item, FileTable)}
        self._tables: dict[str, Any] = files
        self._readers_left: Counter[str] = Counter()
        self._names: set[str] = set()
        self._read_keys: dict[str, tuple[str, ...]] = {}

    @property
    def names(self) -> Collection[str]:
        """The generated names in the statements."""
        return self._names

    def run(self) -> dict[str, Expr] | set[str]:
        """Returns the results by fragment name. If some outer join sides have no unmatched rows, returns their ids
        instead, and the caller must plan again."""
        translator, fragments = self._plan.translator, list(self._plan.fragments.values())
        checks = dict(
            check
            for name, check in translator.unmatched_checks.items()
            if any(name in item.names for item in fragments)
        )
        queries = self._store_tables([*checks.values(), *(fragment.select for fragment in fragments)])
        fully_matched = {
            side for side, item in zip(checks, queries, strict=False) if not len(fetch_rows(*self._arguments(item)))
        }
        pairs = zip(fragments, queries[len(checks) :], strict=True)
        return fully_matched or {
            fragment.expr._name: self._deliver(fragment, statement) for fragment, statement in pairs
        }

    def submit_tables(self, names: set[str]) -> dict[str, Any]:
        """Submits the sources among these names, and returns their tables."""
        self._submit_reads(names)
        self._submit_sources(names)
        return {name: table for name, table in self._tables.items() if name in names}

    def _store_tables(self, selects: list[str]) -> list[Statement]:
        """Submits the sources, and stores the tables that these queries read. Returns their statements."""
        shared, queries, stages = self._statements(selects)
        if any(f"{HASH_FUNCTION}(" in statement.sql for statement in (*shared, *queries)):
            check_hash(self._client)
        names = self._names = names_in(_pending([*shared, *queries], stages))
        translator = self._plan.translator
        self._submit_reads(names | names_in(statement for _, statement in category_queries(translator, names)))
        check_categories(self._client, translator, names, self._tables)
        self._submit_sources(names, may_check_dtypes=True)
        for name in list(stages):
            if stages[name].try_formulas(self._tables):
                shared, queries, stages = self._statements(selects)
        self._readers_left.update(name for item in _pending([*shared, *queries], stages) for name in item.names)
        for statement in shared:
            if statement.stored_as in stages:
                table = stages[statement.stored_as].run(self._arguments)
            else:
                rows = store_rows(*self._arguments(statement))
                table = Partitions(rows, rows.schema)
            self._tables[statement.stored_as or ""] = table
        return queries

    def _statements(self, selects: list[str]) -> tuple[list[Statement], list[Statement], dict[str | None, StageRun]]:
        translator, fragments = self._plan.translator, list(self._plan.fragments.values())
        shared, queries = translator.ctes.statements(selects)
        return shared, queries, stage_runs(self._client, translator.python_steps, shared, fragments)

    def keep_reads(self) -> None:
        """Lets the next plan use the sources that have been read, but not consumed."""
        for name, key in self._read_keys.items():
            if name in self._tables and not self._tables[name].release:
                self._plan.request.step_results.partitions[key] = self._tables[name]

    def _submit_reads(self, names: set[str]) -> None:
        translator = self._plan.translator
        # If a check fails, the next plan may need the positions.
        has_checks = not names.isdisjoint([*translator.unmatched_checks, *translator.category_checks])
        for name, table in translator.tables.items():
            if name in names and isinstance(table, TaskTable):
                fields = [field for field in table.fields if field.name in names]
                if self._take_over(name, fields):
                    continue
                # Even `count(*)` needs at least one column.
                if (has_checks or not fields) and table.fields[-1].name not in names:
                    fields.append(table.fields[-1])
                layer = f"read_arrow-{uuid.uuid4().hex}"
                graph = {(layer, i): Task((layer, i), *call) for i, call in enumerate(table.calls(fields))}
                futures = self._client.get(graph, list(graph), sync=False)
                self._tables[name] = SourcePartitions(futures, fields)

    def _take_over(self, name: str, fields: list[convert.Field]) -> bool:
        """True if an earlier plan has left the table's partitions."""
        key = self._read_keys[name] = name, self._plan.translator.sources[name]
        kept = self._plan.request.step_results.partitions.pop(key, None)
        if kept and kept.has_fields(fields):
            self._tables[name] = kept
        return name in self._tables

    def _submit_sources(self, names: set[str], may_check_dtypes: bool = False) -> None:
        """Submits the Python tables as one graph, so that shared tasks run once."""
        fields, request = self._plan.python_sources(names)
        if not fields:
            return
        plan = self._plan
        is_small = sum(map(partition_bound, request.roots)) <= _CHECKED_PARTITIONS_MAX
        checks_dtypes = may_check_dtypes and is_small and not plan.is_repeatable()
        if not all([self._take_over(*item) for item in fields.items()]):  # noqa: C419
            roots, token = run_plan(self._client, make_plan(request)), uuid.uuid4().hex
            kind = ToEngineWithDtypes if checks_dtypes else ToEngine
            graph = ExprSequence(*(kind(*item, token) for item in zip(roots, fields.values(), strict=True))).optimize()
            futures = self._client.get(graph, graph.__dask_keys__(), sync=False)
            for name, partitions in zip(fields, futures, strict=True):
                self._tables[name] = SourcePartitions(partitions, fields[name])
        if checks_dtypes:
            is_strict = bool(plan.python_steps) or any(item.partition_column for item in plan.fragments.values())
            check = partial(check_dtypes, self._client, plan.translator)
            if not all([check(name, fields[name], self._tables[name], is_strict) for name in fields]):  # noqa: C419
                raise PlanOutdated

    def _arguments(self, statement: Statement) -> tuple[Client, str, dict[str, Any]]:
        """The arguments for running a statement. A table's last reader lets the workers free each partition once it is
        read."""
        tables = {name: table for name, table in self._tables.items() if name in statement.names}
        self._readers_left.subtract(tables.keys())
        for name, table in tables.items():
            if isinstance(table, Partitions):
                table.release = not self._readers_left[name]
        return self._client, statement.sql, tables

    def _may_finish_in_client(self) -> bool:
        plan = self._plan
        has_partitions = any(fragment.partition_column for fragment in plan.fragments.values())
        return plan.request.is_result and not has_partitions and are_built_in(plan.roots, plan.fragments)

    def _run_postponed_checks(self) -> None:
        if any(map(find_change, self._plan.postponed_checks)):
            raise PlanOutdated

    def _deliver(self, fragment: Fragment, statement: Statement) -> Expr:
        if fragment.goes_to_client:
            tables = [fetch_rows(*self._arguments(statement), self._run_postponed_checks)]
        elif self._may_finish_in_client():
            tables = fetch_or_store_rows(*self._arguments(statement))
        else:
            tables = list(
                store_rows(*self._arguments(statement), (), fragment.frame.npartitions, fragment.partition_column)
            )
        return FromEngine(_Tables(tables, fragment.expr), fragment.shape, fragment.expr._meta, fragment.divisions)
