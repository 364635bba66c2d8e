"""Handles a query that has failed because of a source, without running the whole computation as tasks."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from starling._dask_compat.expressions import Task
from starling._frames.translator import TaskTable, Translator

if TYPE_CHECKING:
    from starling.client import Client

logger: Final = logging.getLogger("starling.native")


class ReadError(Exception):
    """Dask's own task cannot read a partition. `error` is its exception, which the program gets."""

    def __init__(self, error: BaseException) -> None:
        super().__init__(error)
        self.error = error


def switch_reader(translator: Translator, names: Collection[str], error: Exception) -> bool:
    """True if new statements will read in another way than the failed ones, which have these names."""
    ctes = translator.ctes
    if used := [shortcut for shortcut in ctes.shortcuts.values() if shortcut.table in names]:
        logger.info("Python's tasks read the files, since the engine has refused them: %s", error)
        for shortcut in used:
            shortcut.on_failure()
        ctes.uses_shortcuts = False
        return True
    # Workers that run only queries may lack Dask or pandas.
    if "ModuleNotFoundError" in str(error) and ctes.shortcuts and ctes.uses_shortcuts and not ctes.prefers_shortcuts:
        ctes.prefers_shortcuts = True
        return True
    return False


def raise_read_error(client: Client, translator: Translator, error: Exception) -> None:
    """If the task for a partition has caused the error, runs Dask's task for it. Raises `ReadError` if that fails."""
    for table in translator.tables.values():
        if isinstance(table, TaskTable) and table.failed_call and (call := table.failed_call(str(error))):
            key = f"read-{uuid.uuid4().hex}"
            if cause := client.get({key: Task(key, *call)}, key, sync=False).exception():
                raise ReadError(cause)
