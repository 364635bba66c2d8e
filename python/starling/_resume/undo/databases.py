"""The databases of SQLite that finished tasks have written to. Such writes can be neither undone nor redone."""

from __future__ import annotations

import contextlib
import urllib.parse

from starling._resume.journal.contents import Contents
from starling._resume.observing import stamps
from starling._resume.observing.observer import Unobserved


class Databases:
    def __init__(self, contents: Contents) -> None:
        keys = (key for it in contents.executions.values() if it.is_reusable for key in it.inputs)
        paths = {stamps.split(key)[1] for key in keys if key.startswith(stamps.DATABASE)}
        self._at_start = {path: (stamps.status(path), _count_rows(path)) for path in paths}
        recorded = contents.inputs() if paths else set()
        self.changed = [path for path in paths if (stamps.DATABASE + path, self._at_start[path][0]) not in recorded]
        """Those that are not as any task has left them."""

    def find_emptied(self) -> list[str]:
        """Those that have no rows, or fewer than when the run began."""
        emptied = []
        for path, (stamp, before) in self._at_start.items():
            is_same = stamps.status(path) == stamp and stamps.status(f"{path}-wal") == stamps.MISSING
            if (now := before if is_same else _count_rows(path)) is not None and now < max(before or 0, 1):
                emptied.append(path)
        return emptied


def _count_rows(path: str) -> int | None:
    """`None` if the database cannot be read, as when it is locked."""
    import sqlite3

    if stamps.status(path) == stamps.MISSING:
        return 0
    url = f"file:{urllib.parse.quote(path)}?mode=rw"
    with Unobserved(), contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(url, uri=True)) as it:
        tables = it.execute("SELECT replace(name, '\"', '\"\"') FROM sqlite_master WHERE type = 'table'").fetchall()
        return sum(
            it.execute(f'SELECT count(*) FROM "{name}"').fetchone()[0] for (name,) in tables if name[:7] != "sqlite_"
        )
    return None
