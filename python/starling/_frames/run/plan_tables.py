"""Provides the tables that the queries of a plan read.

The engine reads a `FileTable` itself. The partitions of a `TaskSource` or a `PythonTable` come from Python tasks, which
are submitted here, unless an earlier plan of the same computation has left them.
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from starling._dask_compat.expressions import ExprSequence, Task
from starling._frames.convert import Field
from starling._frames.expressions import Expr, partition_bound
from starling._frames.plan.nodes import Plan, PlanRequest
from starling._frames.plan.outcomes import FinishedPlan, PlanOutdated, ReplanReason, UseTasks
from starling._frames.run import held_partitions
from starling._frames.run.handover import ToEngine, ToEngineWithDtypes
from starling._frames.run.kept_columns import find_copy, keep_copy
from starling._frames.run.loop import logger, run_loop
from starling._frames.run.source_checks import SourcePartitions, check_dtypes
from starling._frames.translate.rules.persisted import PersistedTable
from starling._frames.translate.sql import Statement
from starling._frames.translate.translator import FileTable, TaskSource
from starling._sql.arrow_exchange import Partitions, TemporaryTable

if TYPE_CHECKING:
    from starling.client import Client

_CHECKED_PARTITIONS_MAX: Final = 64
"""To check the dtypes that users' functions return, the workers must hold all partitions before the query starts. With
more partitions than this, the plan relies on `meta`."""


class PlanTables:
    """The tables of one run of a plan. `run_plan` runs the plan of an input that Python computes."""

    def __init__(self, client: Client, plan: Plan, run_plan: Callable[[Plan], FinishedPlan | UseTasks]) -> None:
        self._client = client
        self._plan = plan
        self._run_plan = run_plan
        self.by_name: dict[str, Any] = {}
        """Each table that is ready for a query, as a `TemporaryTable`, by its name in the SQL."""
        for name, table in plan.translator.tables.items():
            if isinstance(table, FileTable):
                self.by_name[name] = table.source
        self._readers_left: Counter[str] = Counter()
        """For each name, the number of statements that use it and have not run yet."""
        self._reuse_keys: dict[str, tuple[str, str]] = {}
        """For each table that tasks provide, the key of its partitions in `Findings.partitions`."""

    def submit_all(self, used_names: set[str]) -> dict[str, TemporaryTable]:
        """Submits the tasks of all tables among these generated names, and returns the tables."""
        self.submit_task_tables(used_names)
        self.submit_python_tables(used_names)
        return {name: table for name, table in self.by_name.items() if name in used_names}

    def submit_task_tables(self, used_names: set[str]) -> None:
        """Submits the tasks that read the used fields of each `TaskSource`."""
        translator = self._plan.translator
        has_checks = not used_names.isdisjoint([*translator.unmatched_checks, *translator.category_checks])
        for name, table in translator.tables.items():
            if name not in used_names or not isinstance(table, TaskSource):
                continue
            fields = [field for field in table.fields if field.name in used_names]
            if self._reuse_partitions(name, fields):
                continue
            # If a check fails, the next plan may need the rows' positions. And even `count(*)` needs one column.
            position = table.fields[-1]
            if (has_checks or not fields) and position.name not in used_names:
                fields.append(position)
            self.by_name[name] = self._submit_reads(table, fields)

    def _submit_reads(self, table: TaskSource, fields: list[Field]) -> SourcePartitions:
        if isinstance(table, PersistedTable) and (copy := find_copy(self._client, table, fields)):
            return SourcePartitions(copy.futures, copy.fields)
        layer = f"read_arrow-{uuid.uuid4().hex}"
        graph = {}
        for index, call in enumerate(table.calls(fields)):
            key = (layer, index)
            graph[key] = Task(key, *call)
        futures = self._client.get(graph, list(graph), sync=False)
        if isinstance(table, PersistedTable):
            keep_copy(self._client, self._plan.request.costs, table, fields, futures)
        return SourcePartitions(futures, fields)

    def submit_python_tables(self, used_names: set[str], may_check_dtypes: bool = False) -> None:
        """Submits the tasks that compute the used fields of each `PythonTable`.

        With `may_check_dtypes`, this may wait for the tasks, and raises `PlanOutdated` if `meta` has wrong dtypes.
        """
        fields_by_table, request = self._plan.python_sources(used_names)
        if not fields_by_table:
            return
        partition_count = sum(partition_bound(root) for root in request.roots)
        is_small = partition_count <= _CHECKED_PARTITIONS_MAX
        # Without the check, a wrong `meta` fails the query, and tasks take over. The `meta` of a user's function is
        # often wrong.
        checks_dtypes = may_check_dtypes and is_small and not self._plan.is_repeatable()

        are_reused = [self._reuse_partitions(name, fields) for name, fields in fields_by_table.items()]
        if not all(are_reused):
            self._submit_python_graph(request, fields_by_table, reports_dtypes=checks_dtypes)
        if checks_dtypes:
            self._check_dtypes(fields_by_table)

    def _submit_python_graph(
        self, request: PlanRequest, fields_by_table: dict[str, list[Field]], reports_dtypes: bool
    ) -> None:
        """Submits all tables as one graph, so that the tasks which they share run once."""
        roots = self._table_roots(request)
        token = uuid.uuid4().hex
        to_engine = ToEngineWithDtypes if reports_dtypes else ToEngine
        conversions = []
        for root, fields in zip(roots, fields_by_table.values(), strict=True):
            conversions.append(to_engine(root, fields, token))
        graph = ExprSequence(*conversions).optimize()
        futures_by_table = self._client.get(graph, graph.__dask_keys__(), sync=False)
        for name, futures in zip(fields_by_table, futures_by_table, strict=True):
            self.by_name[name] = SourcePartitions(futures, fields_by_table[name])

    def _table_roots(self, request: PlanRequest) -> list[Expr]:
        """Returns an expression for the partitions of each Python table."""
        held = self._plan.request.held
        if held is None or not held_partitions.needs_holding(self._plan):
            return self._run_engine_parts(request)
        if not held.tables:
            held_partitions.hold(self._client, self._plan, self._run_engine_parts(request))
        return [held.tables[table.expr._name] for table in self._plan.python_tables.values()]

    def _run_engine_parts(self, request: PlanRequest) -> list[Expr]:
        """An input that Python computes may itself have inputs that the engine can compute. Runs those, and returns the
        expressions that are left for tasks."""
        outcome = run_loop(Plan.empty(request), self._run_plan)
        if isinstance(outcome, UseTasks) and request.held is not None and request.held.remainder:
            logger.info("Python's tasks take over an input of a query: %s", outcome.error or outcome.detail)
            return request.held.remainder
        if isinstance(outcome, UseTasks) and outcome.error:
            raise outcome.error
        return outcome.roots if isinstance(outcome, FinishedPlan) else request.roots

    def _check_dtypes(self, fields_by_table: dict[str, list[Field]]) -> None:
        plan = self._plan
        is_strict = bool(plan.python_steps) or any(fragment.partition_column for fragment in plan.fragments.values())
        # All tables are checked, so that the next plan knows all their dtypes.
        is_outdated = False
        for name, fields in fields_by_table.items():
            if not check_dtypes(self._client, plan.translator, name, fields, self.by_name[name], is_strict):
                is_outdated = True
        if is_outdated:
            raise PlanOutdated(ReplanReason.DTYPES)

    def _reuse_partitions(self, name: str, fields: list[Field]) -> bool:
        """Takes the partitions that an earlier plan has left for this table, if they have these fields. Returns true if
        the table is ready."""
        key = (name, self._plan.translator.sources[name])
        self._reuse_keys[name] = key
        kept = self._plan.request.findings.partitions.pop(key, None)
        if kept and kept.has_fields(fields):
            self.by_name[name] = kept
        return name in self.by_name

    def keep_for_next_plan(self) -> None:
        """Leaves the partitions that tasks have produced to the next plan, unless a query has released them."""
        for name, key in self._reuse_keys.items():
            if name in self.by_name and not self.by_name[name].release:
                self._plan.request.findings.partitions[key] = self.by_name[name]

    def expect_readers(self, statements: Iterable[Statement]) -> None:
        """Registers the statements that will call :meth:`take_inputs`."""
        for statement in statements:
            self._readers_left.update(statement.names.keys())

    def take_inputs(self, statement: Statement) -> dict[str, TemporaryTable]:
        """Returns the tables for a statement that is about to run. If it is the last reader of a table, the workers may
        free each partition once it is read."""
        tables = {name: table for name, table in self.by_name.items() if name in statement.names}
        self._readers_left.subtract(tables.keys())
        for name, table in tables.items():
            if isinstance(table, Partitions):
                table.release = self._readers_left[name] == 0
        return tables
