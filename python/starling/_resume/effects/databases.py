"""`Databases`: checks the SQLite databases that finished tasks have written to.

Starling cannot roll back a commit, or tell which rows belong to which task. But a script often begins by recreating its
tables, and skipping the finished tasks would then silently lose their rows. So before a task is skipped, this module
checks that its database has not lost rows, and that the script has not reset its tables. Otherwise the run stops with a
`ResumeError`.
"""

from __future__ import annotations

import contextlib
import os
import urllib.parse
from typing import TYPE_CHECKING, Final, NamedTuple

from starling._resume.effects.job_effects import databases_of
from starling._resume.journal.executions import Execution
from starling._resume.observing import sqlite_tables, stamps
from starling._resume.observing.observer import Unobserved
from starling._resume.summary import announce, enumerate_files
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.effects.table_copies import TableCopies
    from starling._resume.journal_run import JournalRun

_COPIED_BYTES_MAX: Final = 256 * 1024 * 1024
"""A larger database is not copied, since copying and comparing it would delay the run by more than seconds."""
_QUOTED_TABLES: Final = (
    "SELECT replace(name, '\"', '\"\"') FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
)


class _Count(NamedTuple):
    stamp: tuple[str, str]
    """The status of the database's file and of its write-ahead log, when the rows were counted."""
    rows: int | None
    """`None` if the database cannot be read, as when it is locked."""


class Databases:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        recorded: dict[str, set[str]] = {}
        for execution in job.contents.executions.values():
            if execution.is_reusable:
                for path in databases_of(execution):
                    recorded.setdefault(path, set()).add(execution.inputs[stamps.DATABASE + path])
        sqlite_tables.traced_paths.update(os.path.realpath(path) for path in recorded)
        self._counts: dict[str, _Count] = {}
        self._unchecked = {path: self._count_rows(path) for path in recorded}
        """The row count of each database at the start of the run, kept until the first of its tasks is skipped."""
        self._changed = {path for path in recorded if stamps.status(path) not in recorded[path]}
        """The databases whose current state differs from every state that a task has recorded."""
        self._emptied: set[str] = set()
        self._foreign = {path for path in self._changed if _was_written_between_runs(job, path)}
        self._uncopied = {os.path.realpath(path) for path in recorded}
        """The databases that may still be copied. Each is copied at most once, since a script may open a connection for
        each of its tasks."""
        self._copies: dict[str, TableCopies] = {}

    def copy_tables(self, path: str) -> None:
        """Copies the tables of a database. Called when the script opens a connection that cannot be observed."""
        # Python may be built without this module.
        import sqlite3

        from starling._resume.effects.table_copies import TableCopies

        # Once tasks run, a comparison could not tell their changes from the script's.
        if path not in self._uncopied or self._job.has_started_tasks or self._job.options.resume_anyway:
            return
        self._uncopied.discard(path)
        if stamps.size_in(stamps.status(path)) <= _COPIED_BYTES_MAX:
            with contextlib.suppress(sqlite3.Error):
                self._copies[path] = TableCopies(path)

    def compare_tables(self) -> None:
        """Called before each submission. Finds the tables that the script has reset since `copy_tables`."""
        if not self._copies:
            return
        import sqlite3

        while self._copies:
            path, copies = self._copies.popitem()
            with contextlib.closing(copies), contextlib.suppress(sqlite3.Error):
                self._job.script.note_reset_tables(path, copies.find_reset_tables())

    def close(self) -> None:
        for copies in self._copies.values():
            copies.close()

    def has_other_writer(self, path: str) -> bool:
        return path in self._foreign

    def had_rows(self, path: str) -> bool:
        """False once this run has found the database empty, so that it has no rows of earlier runs."""
        if path not in self._emptied and self._count_rows(path) == 0:
            self._emptied.add(path)
        return path not in self._emptied

    def has_changed(self, path: str, found: dict[str, str]) -> bool:
        return stamps.of_database(path) != found and self.had_rows(path)

    def check_skipping(self, execution: Execution) -> None:
        """Raises `ResumeError` if the rows of a task that is to be skipped may be lost."""
        self._check_rows(execution)
        if self._job.script.reset_tables:
            self._check_tables(execution)

    def _check_tables(self, execution: Execution) -> None:
        for path in databases_of(execution):
            tables = set(self._job.script.reset_tables.get(os.path.realpath(path), ()))
            # Without a record, the task may have written to any table.
            tables.intersection_update(execution.changed_tables.get(path, tables))
            if tables:
                raise ResumeError(
                    f"the script has dropped, updated or deleted from the table {min(tables)} of "
                    f"{enumerate_files([path])}, to which tasks of an earlier run have written, and they would be "
                    "skipped: use --start-over (start_over=True), and keep the rows in a resumed run, which "
                    "client.is_resuming tells; if their rows are intact, use --resume-anyway (resume_anyway=True)"
                )

    def _check_rows(self, execution: Execution) -> None:
        if not self._unchecked:
            return
        for path in self._unchecked.keys() & databases_of(execution):
            name = enumerate_files([path])
            rows = self._count_rows(path)
            has_shrunk = rows is not None and rows < (self._unchecked[path] or 0)
            if not self.had_rows(path) or has_shrunk:
                raise ResumeError(
                    f"tasks of an earlier run have written to {name}, which has lost rows since, and they would be "
                    "skipped: use --start-over (start_over=True), and keep the rows in a resumed run, which "
                    "client.is_resuming tells"
                )
            del self._unchecked[path]
            if path in self._changed:
                announce(
                    f"{name} has changed since the last recorded task wrote to it, and finished tasks are skipped: "
                    "if rows of theirs were deleted, use --start-over (start_over=True)"
                )

    def _count_rows(self, path: str) -> int | None:
        stamp = stamps.status(path), stamps.status(f"{path}-wal")
        if path not in self._counts or self._counts[path].stamp != stamp:
            self._counts[path] = _Count(stamp, 0 if stamp[0] == stamps.MISSING else _query_rows(path))
        return self._counts[path].rows


def _was_written_between_runs(job: JournalRun, path: str) -> bool:
    return not (job.script.is_no_newer_than_job(path) or job.script.may_have_recreated(path))


def _query_rows(path: str) -> int | None:
    import sqlite3

    url = f"file:{urllib.parse.quote(path)}?mode=rw"
    try:
        with Unobserved(), contextlib.closing(sqlite3.connect(url, uri=True)) as database:
            tables = database.execute(_QUOTED_TABLES).fetchall()
            return sum(database.execute(f'SELECT count(*) FROM "{name}"').fetchone()[0] for (name,) in tables)
    except sqlite3.Error:
        return None
