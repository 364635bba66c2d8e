"""`TableCopies`: finds the SQLite tables that have lost rows, by comparing them with an earlier copy.

If the script resets a table, the tasks that filled it must not be skipped. Usually `observing/sqlite_tables.py` sees
the script's statements. This module is the fallback for connections that threads may share, which cannot be observed.
"""

from __future__ import annotations

import contextlib
import sqlite3
import urllib.parse
from collections.abc import Iterator

from starling._resume.observing.observer import Unobserved


class TableCopies:
    """A copy of the committed rows of all tables of one database, kept in a temporary file until `close`.

    The constructor and `find_reset_tables` raise `sqlite3.Error` if the database cannot be read, as when it is locked.
    """

    def __init__(self, path: str) -> None:
        self._url = f"file:{urllib.parse.quote(path)}?mode=rw"
        with Unobserved():
            self._connection = sqlite3.connect("", uri=True, isolation_level=None, check_same_thread=False)
        try:
            with self._attach():
                for table in self._list_tables("live"):
                    self._connection.execute(f"CREATE TABLE main.{_quote(table)} AS SELECT * FROM live.{_quote(table)}")
        except sqlite3.Error:
            self.close()
            raise

    def find_reset_tables(self) -> set[str]:
        """The tables in which a copied row has changed or is gone, in lower case. New rows and columns do not count."""
        with self._attach():
            return {table.lower() for table in self._list_tables("main") if self._has_lost_rows(table)}

    def close(self) -> None:
        self._connection.close()

    @contextlib.contextmanager
    def _attach(self) -> Iterator[None]:
        """Attaches the user's database only briefly, since the script may remove the file or need exclusive access."""
        self._connection.execute("ATTACH ? AS live", [self._url])
        try:
            yield
        finally:
            self._connection.execute("DETACH live")

    def _list_tables(self, schema: str) -> list[str]:
        """Lists the ordinary tables.

        Virtual tables, which have no root page, are left out. They may need an extension, and store their rows in
        ordinary tables.
        """
        query = f"SELECT name FROM {schema}.sqlite_master WHERE type = 'table' AND rootpage > 0"
        return [name for (name,) in self._connection.execute(query) if not name.startswith("sqlite_")]

    def _list_columns(self, schema: str, table: str) -> list[str]:
        query = "SELECT lower(name) FROM pragma_table_xinfo(?, ?)"
        return [name for (name,) in self._connection.execute(query, [table, schema])]

    def _has_lost_rows(self, table: str) -> bool:
        columns = self._list_columns("main", table)
        if not set(columns) <= set(self._list_columns("live", table)):
            return True
        # Equal rows are counted, so that the loss of one of them shows. A column's own collation may ignore case.
        aliased = ", ".join(f"{_quote(column)} COLLATE BINARY AS c{index}" for index, column in enumerate(columns))
        groups = ", ".join(f"c{index}" for index in range(len(columns)))
        query = f"""
            SELECT 1 FROM (
                SELECT {aliased}, 1 AS weight FROM main.{_quote(table)}
                UNION ALL SELECT {aliased}, -1 FROM live.{_quote(table)}
            ) GROUP BY {groups} HAVING sum(weight) > 0 LIMIT 1
        """
        return bool(self._connection.execute(query).fetchall())


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
