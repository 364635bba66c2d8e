"""What the failure of a query means for its plan."""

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
from starling._sql.arrow_exchange import NumberedFiles
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling.client import Client


def find_remedy(client: Client, plan: Plan, names: set[str], error: StarlingError) -> ReplanReason:
    """Why another plan may succeed. `names` are those in the failed statements. Raises the error if it stands."""
    failure = classify(error)
    if not plan.write:
        if any(map(find_change, plan.postponed_checks)):
            return ReplanReason.SELF_CHECK
        if _record_failure(plan, failure.kind):
            return ReplanReason.PARQUET_REFUSED
        if _switch_csv_reader(plan.translator.ctes, names, error):
            return ReplanReason.OTHER_CSV_READER
        _raise_read_error(client, plan, failure)
    raise error


def _record_failure(plan: Plan, kind: FailureKind) -> bool:
    """Returns true if the engine has refused a Parquet file, which a new plan leaves to Dask's reader."""
    names = {name for fragment in plan.fragments.values() for name in fragment.names}
    has_new_refusal = False
    for table in (table for name, table in plan.translator.tables.items() if name in names):
        if kind is FailureKind.META_MISMATCH and isinstance(table, (PersistedTable, ParquetTasks)):
            failures.record_mismatch(table.expr._name, (field for field in table.fields if field.name in names))
        elif kind in (FailureKind.PARQUET_REFUSED, FailureKind.COPIES_DIFFER) and isinstance(table, FileTable):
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
