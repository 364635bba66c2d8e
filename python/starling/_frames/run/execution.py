"""Runs a plan once: submits its sources, stores the tables that its queries share, and runs the queries."""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from starling._computations.entry_points import earlier_stage
from starling._frames.checks.self_checks import find_change
from starling._frames.expressions import Expr
from starling._frames.plan.fragment import Fragment
from starling._frames.plan.nodes import Plan
from starling._frames.plan.outcomes import FinishedPlan, PlanOutdated, ReplanReason, TasksReason, UseTasks
from starling._frames.run import held_partitions
from starling._frames.run.finishing import are_built_in
from starling._frames.run.handover import FromEngine, ResultTables
from starling._frames.run.plan_tables import PlanTables
from starling._frames.run.query_failures import find_remedy
from starling._frames.run.source_checks import check_categories, find_category_queries
from starling._frames.run.step_execution import StageRun, make_stage_runs
from starling._frames.translate.group_layout import is_tree_reduction_in
from starling._frames.translate.hash_check import check_hash
from starling._frames.translate.sql import Statement, names_in
from starling._frames.write.broadcast_writing import BroadcastWritePlan, run_broadcast_write
from starling._frames.write.join_writing import JoinWritePlan, run_join_write
from starling._frames.write.writing import WritePlan, run_write
from starling._sql.arrow_exchange import Partitions, fetch_or_store_rows, fetch_rows, store_rows
from starling.errors import ClusterLost, StarlingError

if TYPE_CHECKING:
    from starling.client import Client


def run_unless_repeated(client: Client, plan: Plan) -> FinishedPlan | UseTasks:
    """Like :func:`run_once`, but leaves the computation to tasks if the plan might call a user's function twice."""
    if obstacle := held_partitions.find_obstacle(client, plan):
        return UseTasks(plan, TasksReason.FINDING, obstacle)
    return run_once(client, plan)


def run_once(client: Client, plan: Plan) -> FinishedPlan:
    """Runs the engine's part of a plan, and waits for it.

    Raises `PlanOutdated` if another plan may succeed where this one has not, and otherwise the failed query's error.
    """
    run = _PlanRun(client, plan)
    try:
        # The progress bar shows the time left only during the last work of a computation.
        progress_stage = contextlib.nullcontext() if _is_last_query(plan) else earlier_stage()
        with progress_stage:
            return FinishedPlan(plan, run.run())
    except PlanOutdated as outdated:
        reason = outdated.reason
    except ClusterLost:
        raise
    except StarlingError as error:
        reason = find_remedy(client, plan, run.used_names, error)
    if reason is not ReplanReason.OTHER_CSV_READER:
        run.tables.keep_for_next_plan()
    raise PlanOutdated(reason)


def _is_last_query(plan: Plan) -> bool:
    """True if the plan has one query, and only built-in steps of pandas follow it."""
    return len(plan.fragments) == 1 and are_built_in(plan.roots, plan.fragments)


class _Statements(NamedTuple):
    """All the SQL for some `SELECT`s."""

    stored: list[Statement]
    """The statements whose rows are stored on the workers for later ones, in the order in which they run."""
    queries: list[Statement]
    """One statement for each `SELECT`."""
    stages: dict[str | None, StageRun]
    """The stored tables to which Python tasks add columns, by `Statement.stored_as`."""

    def find_pending(self) -> list[Statement]:
        """Returns all statements except those of stages that an earlier plan has run."""
        pending = []
        for statement in (*self.stored, *self.queries):
            stage = self.stages.get(statement.stored_as)
            if stage is None or not stage.has_run:
                pending.append(statement)
        return pending


class _PlanRun:
    def __init__(self, client: Client, plan: Plan) -> None:
        self._client = client
        self._plan = plan
        self.tables = PlanTables(client, plan, partial(run_unless_repeated, client))
        self.used_names: set[str] = set()
        """The generated names in the statements of the fragments, once those are built."""

    def run(self) -> list[Expr]:
        """Returns the value of `FinishedPlan.roots`. Raises `StarlingError` if a query fails."""
        # A query whose result the client can discard runs these checks while it waits.
        if not self._plan.is_client_query():
            self._run_postponed_checks()
        write = self._plan.write
        if write is None:
            return self._run_fragments()
        self._run_write(write)
        return [None]

    def _run_postponed_checks(self) -> None:
        """Checks the assumptions about Dask and pandas that the planner has made without waiting for a check."""
        if any(map(find_change, self._plan.postponed_checks)):
            raise PlanOutdated(ReplanReason.SELF_CHECK)
        grouping = self._plan.translator.assumed_tree_reduction
        if grouping is not None and not is_tree_reduction_in(self._plan.request.optimized.roots, grouping):
            raise PlanOutdated(ReplanReason.SHUFFLED_GROUPS)

    def _run_write(self, write: WritePlan | JoinWritePlan) -> None:
        # An earlier write that was cancelled, but is still finishing, must not replace the new files.
        self._client._session.writes.wait_for_stale()
        self._client._session.writes.has_any = True
        if isinstance(write, BroadcastWritePlan):
            run_broadcast_write(self._client, write, self.tables.submit_all)
        elif isinstance(write, JoinWritePlan):
            run_join_write(self._client, write, self.tables.submit_all)
        else:
            run_write(self._client, write)

    def _run_fragments(self) -> list[Expr]:
        fragments = list(self._plan.fragments.values())
        checks = self._find_dtype_checks(fragments)
        # The checks and the fragments are prepared together, so that a join which both read is computed once.
        selects = list(checks.values()) + [fragment.select for fragment in fragments]
        queries = self._prepare_queries(selects)
        check_queries = queries[: len(checks)]
        fragment_queries = queries[len(checks) :]

        self._run_dtype_checks(dict(zip(checks, check_queries, strict=True)))
        results = {}
        for fragment, query in zip(fragments, fragment_queries, strict=True):
            results[fragment.expr._name] = self._run_fragment(fragment, query)
        return self._plan.remainder(results)

    def _find_dtype_checks(self, fragments: list[Fragment]) -> dict[str, str]:
        """Returns a `SELECT` for each assumption on which the fragments' dtypes depend, by the assumption's id.

        For example, the translator assumes that an outer join has unmatched rows, which turn integers into floats.
        """
        checks = {}
        for name, (assumption, select) in self._plan.translator.unmatched_checks.items():
            if any(name in fragment.names for fragment in fragments):
                checks[assumption] = select
        return checks

    def _run_dtype_checks(self, checks: dict[str, Statement]) -> None:
        """A check returns a row if its assumption holds. If some do not, records them and raises `PlanOutdated`."""
        refuted = set()
        for assumption, query in checks.items():
            rows = fetch_rows(self._client, query.sql, self.tables.take_inputs(query))
            if len(rows) == 0:
                refuted.add(assumption)
        if refuted:
            self._plan.request.findings.fully_matched |= refuted
            raise PlanOutdated(ReplanReason.FULLY_MATCHED)

    @earlier_stage()
    def _prepare_queries(self, selects: list[str]) -> list[Statement]:
        """Submits the sources of these `SELECT`s, and stores the tables that they read. Returns their statements."""
        statements = self._build_statements(selects)
        check_hash(self._client, (statement.sql for statement in (*statements.stored, *statements.queries)))
        self.used_names = names_in(statements.find_pending())
        self._submit_sources()

        for name in list(statements.stages):
            if statements.stages[name].try_lookups(self.tables.by_name):
                # The stage has become a plain CTE, which changes the statements that read it.
                statements = self._build_statements(selects)

        self.tables.expect_readers(statements.find_pending())
        for statement in statements.stored:
            if statement.stored_as in statements.stages:
                table = statements.stages[statement.stored_as].run(self.tables.take_inputs)
            else:
                rows = store_rows(self._client, statement.sql, self.tables.take_inputs(statement))
                table = Partitions(rows, rows.schema)
            self.tables.by_name[statement.stored_as or ""] = table
        return statements.queries

    def _build_statements(self, selects: list[str]) -> _Statements:
        translator = self._plan.translator
        fragments = list(self._plan.fragments.values())
        stored, queries = translator.ctes.statements(selects)
        stages = make_stage_runs(self._client, translator.python_steps, stored, fragments)
        return _Statements(stored, queries, stages)

    def _submit_sources(self) -> None:
        """Raises `PlanOutdated` if the sources have other categories or dtypes than the plan assumes."""
        translator = self._plan.translator
        # The queries that find unknown categories may read columns that the fragments do not.
        category_queries = find_category_queries(translator, self.used_names)
        category_names = names_in(ready.statement for ready in category_queries)
        self.tables.submit_task_tables(self.used_names | category_names)
        check_categories(self._client, translator, self.used_names, self.tables.by_name)
        self.tables.submit_python_tables(self.used_names, may_check_dtypes=True)

    def _run_fragment(self, fragment: Fragment, query: Statement) -> Expr:
        """Runs the fragment's query, and returns a Dask expression for its result."""
        inputs = self.tables.take_inputs(query)
        if fragment.goes_to_client:
            partitions = [fetch_rows(self._client, query.sql, inputs, on_started=self._run_postponed_checks)]
        elif self._may_finish_in_client():
            partitions = fetch_or_store_rows(self._client, query.sql, inputs)
        else:
            count = fragment.frame.npartitions
            rows = store_rows(self._client, query.sql, inputs, count=count, partition_column=fragment.partition_column)
            partitions = list(rows)
        result = ResultTables(partitions, fragment.expr)
        return FromEngine(result, fragment.shape, fragment.expr._meta, fragment.divisions)

    def _may_finish_in_client(self) -> bool:
        """True if the client can compute the remaining steps itself, provided that the fragments' results are small."""
        plan = self._plan
        has_partitions = any(fragment.partition_column for fragment in plan.fragments.values())
        return plan.request.is_result and not has_partitions and are_built_in(plan.roots, plan.fragments)
