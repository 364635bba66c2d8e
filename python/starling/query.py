"""SQL queries. The rows come in Arrow's stream format, which pandas, Polars and others read without a copy."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypeAlias

from starling._client.session import Session
from starling.future import deadline

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

Files: TypeAlias = "str | os.PathLike[str] | Iterable[str | os.PathLike[str]]"
"""A path, a glob or a URL, or several of them."""


class Query:
    """The rows of a query, to come. The query runs already, and ends when this object is gone."""

    def __init__(self, session: Session, sql: str, tables: Mapping[str, Files]) -> None:
        if not isinstance(sql, str):
            raise TypeError(f"the query is a text, and not a {type(sql).__qualname__}")
        files = {name: _paths(name, given) for name, given in tables.items()}
        self.sql = sql
        self._session = session
        self._task = session.query(json.dumps({"sql": sql, "tables": files}).encode())

    def to_arrow(self, timeout: float | str | None = None) -> pyarrow.Table:
        """Waits for the rows, and returns them as a table of pyarrow."""
        import pyarrow

        left = deadline(timeout)
        self._task.wait(left())
        (rows,) = self._task.fetch().pieces(self._session, left())
        return pyarrow.ipc.open_stream(rows).read_all()

    def to_pandas(self, **options: Any) -> pandas.DataFrame:
        """Waits for the rows, and returns them as a frame of pandas. The options are those of
        `pyarrow.Table.to_pandas`."""
        return self.to_arrow().to_pandas(**options)

    def to_polars(self) -> polars.DataFrame:
        """Waits for the rows, and returns them as a frame of Polars."""
        import polars

        frame = polars.from_arrow(self.to_arrow())
        assert isinstance(frame, polars.DataFrame)
        return frame

    def __repr__(self) -> str:
        return f"<Query: {self._task.status}, {self.sql!r}>"


def _paths(name: str, files: Files) -> list[str]:
    given = [files] if isinstance(files, (str, os.PathLike)) else files
    if not isinstance(given, Iterable):
        raise TypeError(f"table {name} is a {type(files).__qualname__}: give the path of its files, or a list of paths")
    return [os.fspath(path) for path in given]
