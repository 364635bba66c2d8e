"""The loop that runs a plan until it is done or tasks must take over, and what each failure of a query means for it."""

from __future__ import annotations

import logging
import uuid
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from starling._dask_compat.expressions import Task
from starling._frames.checks.self_checks import find_change
from starling._frames.expressions import Expr
from starling._frames.plan.planner import Plan, make_plan
from starling._frames.run.execution import PlanRun
from starling._frames.run.outcomes import Done, Replan, ReplanReason, UseTasks
from starling._frames.translate import failures
from starling._frames.translate.rules.csv import CsvTable
from starling._frames.translate.rules.parquet_tasks import ParquetTasks
from starling._frames.translate.rules.persisted import PersistedTable
from starling._frames.translate.sql import CteBuilder
from starling._frames.translate.translator import FileTable
from starling._frames.write.writing import ReadError
from starling._protocol.failure_kinds import ClassifiedFailure, FailureKind, classify
from starling._sql.arrow_exchange import NumberedFiles
from starling.errors import ClusterLost, StarlingError

if TYPE_CHECKING:
    from starling.client import Client

logger: Final = logging.getLogger("starling.native")


def run_plan(client: Client, plan: Plan) -> Done | UseTasks:
    """Waits for the engine's part. Raises the error of a query that no other plan avoids."""
    reason = None
    try:
        while plan.fragments or plan.write:
            if isinstance(outcome := _run_once(client, plan), Done):
                return outcome
            logger.debug("the computation is planned again, since %s", outcome.reason.value)
            plan = _replan(plan, reason := outcome.reason)
        return UseTasks(reason)
    finally:
        plan.request.findings.partitions.clear()


def _replan(plan: Plan, reason: ReplanReason) -> Plan:
    if reason is ReplanReason.OTHER_CSV_READER:
        # The translation has both readers.
        return plan
    # A write checks no assumptions, so it never replaces the queries that have found one wrong.
    return replace(make_plan(plan.request), write=None)


def _run_once(client: Client, plan: Plan) -> Done | Replan:
    run = PlanRun(client, plan, lambda request: _run_sources(client, make_plan(request)))
    try:
        outcome = run.run()
    except ClusterLost:
        raise
    except StarlingError as error:
        outcome = _outcome_of_failure(client, plan, run.names, error)
    if isinstance(outcome, Replan) and outcome.reason is not ReplanReason.OTHER_CSV_READER:
        run.keep_reads()
    return outcome


def _run_sources(client: Client, plan: Plan) -> list[Expr]:
    return outcome.roots if isinstance(outcome := run_plan(client, plan), Done) else plan.roots


def _outcome_of_failure(client: Client, plan: Plan, names: set[str], error: StarlingError) -> Replan:
    """`names` are those in the failed statements. Raises the error if it stands."""
    failure = classify(error)
    if not plan.write:
        if any(map(find_change, plan.postponed_checks)):
            return Replan(ReplanReason.SELF_CHECK)
        if _record_failure(plan, failure.kind):
            return Replan(ReplanReason.PARQUET_REFUSED)
        if _switch_csv_reader(plan.translator.ctes, names, error):
            return Replan(ReplanReason.OTHER_CSV_READER)
        _raise_read_error(client, plan, failure)
    raise error


def _record_failure(plan: Plan, kind: FailureKind) -> bool:
    """Returns true if the engine has refused a Parquet file, which a new plan leaves to Dask's reader."""
    names = {name for fragment in plan.fragments.values() for name in fragment.names}
    has_new_refusal = False
    for table in (table for name, table in plan.translator.tables.items() if name in names):
        if kind is FailureKind.META_MISMATCH and isinstance(table, (PersistedTable, ParquetTasks)):
            failures.record_mismatch(table.expr._name, (field for field in table.fields if field.name in names))
        elif kind is FailureKind.PARQUET_REFUSED and isinstance(table, FileTable):
            has_new_refusal |= isinstance(table.source, NumberedFiles) and failures.record_refused_files(table.paths)
    return has_new_refusal


def _switch_csv_reader(ctes: CteBuilder, names: set[str], error: StarlingError) -> bool:
    """True if the failed statements have used the engine's reader, which new ones will not."""
    if used := [shortcut for shortcut in ctes.shortcuts.values() if shortcut.table in names]:
        logger.info("Python's tasks read the files, since the engine has refused them: %s", error)
        for shortcut in used:
            shortcut.on_failure()
        ctes.uses_shortcuts = False
    return bool(used)


def _raise_read_error(client: Client, plan: Plan, failure: ClassifiedFailure) -> None:
    """If the task for a block of CSV has caused the failure, runs Dask's task for it. Raises `ReadError` if that
    fails."""
    for table in plan.translator.tables.values():
        if isinstance(table, CsvTable) and table.expr._name == failure.source and failure.block is not None:
            key = f"read-{uuid.uuid4().hex}"
            if cause := client.get({key: Task(key, *table.dask_call(failure.block))}, key, sync=False).exception():
                raise ReadError(cause)
