"""Decides whether another plan can avoid the failure of a query, and records what that plan must know."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING

from starling._dask_compat.expressions import Task
from starling._frames.checks.self_checks import find_change
from starling._frames.plan.nodes import Plan
from starling._frames.plan.outcomes import ReplanReason
from starling._frames.run.loop import logger
from starling._frames.translate import failures
from starling._frames.translate.rules.csv import CsvTable
from starling._frames.translate.rules.parquet_tasks import ParquetTasks
from starling._frames.translate.rules.persisted import PersistedTable
from starling._frames.translate.sql import CteBuilder
from starling._frames.translate.translator import FileTable
from starling._frames.write.writing import ReadError
from starling._protocol.failure_kinds import ClassifiedFailure, FailureKind, classify
from starling._sql.arrow_exchange import ParquetFiles
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling.client import Client


def find_remedy(client: Client, plan: Plan, used_names: set[str], error: StarlingError) -> ReplanReason:
    """Returns the reason to plan again after a query has failed. If no other plan would help, raises the error.

    `used_names` has the generated names in the statements of the failed run.
    """
    failure = classify(error)
    if plan.write:
        raise error
    if any(map(find_change, plan.postponed_checks)):
        return ReplanReason.SELF_CHECK
    if failure.kind is FailureKind.META_MISMATCH:
        _record_meta_mismatch(plan)
    if failure.kind in (FailureKind.PARQUET_REFUSED, FailureKind.COPIES_DIFFER) and _record_refused_parquet(plan):
        return ReplanReason.PARQUET_REFUSED
    if _switch_csv_reader(plan.translator.ctes, used_names, error):
        return ReplanReason.OTHER_CSV_READER
    _raise_if_dask_cannot_read(client, plan, failure)
    raise error


def _record_meta_mismatch(plan: Plan) -> None:
    """Records the fields that may contradict their `meta`, so that later computations do not fail on them too."""
    used_names = _names_in_fragments(plan)
    for name, table in plan.translator.tables.items():
        if name in used_names and isinstance(table, (PersistedTable, ParquetTasks)):
            used_fields = [field for field in table.fields if field.name in used_names]
            failures.record_mismatch(table.expr._name, used_fields)


def _record_refused_parquet(plan: Plan) -> bool:
    """Records the plan's Parquet files as refused, so that the next plan leaves them to Dask's reader. Returns false if
    all were recorded before."""
    used_names = _names_in_fragments(plan)
    has_new_refusal = False
    for name, table in plan.translator.tables.items():
        if name in used_names and isinstance(table, FileTable) and isinstance(table.source, ParquetFiles):
            has_new_refusal |= failures.record_refused_files(table.paths)
    return has_new_refusal


def _names_in_fragments(plan: Plan) -> set[str]:
    names: set[str] = set()
    for fragment in plan.fragments.values():
        names |= fragment.names
    return names


def _switch_csv_reader(ctes: CteBuilder, used_names: set[str], error: StarlingError) -> bool:
    """If the failed statements have used the engine's CSV reader, makes new ones read with tasks, and returns true."""
    used_shortcuts = [shortcut for shortcut in ctes.shortcuts.values() if shortcut.table in used_names]
    if not used_shortcuts:
        return False
    logger.info("Python's tasks read the files, since the SQL engine has refused them: %s", error)
    for shortcut in used_shortcuts:
        shortcut.on_failure()
    ctes.uses_shortcuts = False
    return True


def _raise_if_dask_cannot_read(client: Client, plan: Plan, failure: ClassifiedFailure) -> None:
    """If the query has failed in the task that reads a block of CSV, runs Dask's own task for that block.

    If that fails too, raises `ReadError`. The program then gets Dask's exception without a rerun of the computation.
    """
    if failure.block is None:
        return
    for table in plan.translator.tables.values():
        if isinstance(table, CsvTable) and table.expr._name == failure.source and table.has_known_dask_call():
            key = f"read-{uuid.uuid4().hex}"
            graph = {key: Task(key, *table.dask_call(failure.block))}
            # The future has no variable, since the traceback of the `ReadError` would keep it alive.
            if dask_error := client.get(graph, key, sync=False).exception():
                raise ReadError(dask_error)
