"""SQL query handles. Results arrive as an Arrow IPC stream, which pandas, Polars and others read without a copy."""

from __future__ import annotations

import os
import threading
import warnings
import weakref
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypeAlias, cast

from starling._core import source_changes
from starling._core.durations import deadline
from starling._core.task import FINISHED, PENDING, Task
from starling._sql.arrow_exchange import (
    Partitions,
    StoredRows,
    has_stored_rows,
    receive_rows,
    request_rows,
    start_query,
    take_partitions,
)
from starling._sql.file_tables import Files as Files
from starling._sql.file_tables import Table as Table
from starling._sql.file_tables import locations_of
from starling._sql.frame_tables import frame_to_table, is_frame, partitions_to_dask, scatter_table
from starling._sql.parameters import Parameters, encode_parameters
from starling._sql.storage_options import describe_storage, encode_storage_options
from starling.errors import StarlingError

if TYPE_CHECKING:
    import dask.dataframe
    import pandas
    import polars
    import pyarrow

    from starling.client import Client

Frame: TypeAlias = "pandas.DataFrame | polars.DataFrame | pyarrow.Table | dask.dataframe.DataFrame"
"""One of these, or another table with Arrow's C stream interface."""


class Query:
    """A running query, as :meth:`Client.sql` returns it. Deleting this object cancels the query.

    Examples
    --------
    >>> query = client.sql("SELECT 6 * 7 AS answer")
    >>> query.to_pandas()
       answer
    0      42
    >>> query.to_arrow().to_pylist()
    [{'answer': 42}]
    >>> query.to_polars().item()
    42
    >>> query.to_dask().answer.compute().tolist()
    [42]
    """

    def __init__(
        self,
        client: Client,
        sql: str,
        tables: Mapping[str, Files | Table | Frame],
        parameters: Parameters | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> None:
        if not isinstance(sql, str):
            raise TypeError(f"the query is a {type(sql).__qualname__}: give a string")
        files = {name: locations_of(name, given) for name, given in tables.items() if not is_frame(given)}
        request: dict[str, object] = {"sql": sql, "tables": files, "destination": "by_size"}
        if directory := _working_directory():
            request["directory"] = directory
        if options := {name: given.options for name, given in tables.items() if isinstance(given, Table)}:
            request["options"] = options
        common_options = {} if storage_options is None else encode_storage_options(storage_options)
        if "://" in sql or any("://" in location for locations in files.values() for location in locations):
            by_table = {name: getattr(tables[name], "_storage_options", {}) for name in files}
            request |= describe_storage(common_options, {name: it for name, it in by_table.items() if it})
        if parameters is not None:
            request["parameters"] = encode_parameters(parameters)
        frames = {name: frame_to_table(client, name, given) for name, given in tables.items() if name not in files}
        self.sql = sql
        self._client = client
        self._lock = threading.RLock()
        self._is_prefetched = not frames
        # The current holder of the rows. Each holder replaces the previous one, whose memory is then freed.
        self._rows: Task | StoredRows
        # The query releases the partitions of a Dask DataFrame, and so cannot read them again.
        self._restarts_left = 0 if any(it.release for it in frames.values()) else source_changes.RESTARTS_MAX
        self._request = request
        # Only a statement without side effects leaves rows on the workers.
        self._is_fetching = False
        self._follow(start_query(client._session, request, frames), frames)

    def _follow(self, task: Task, sources: object) -> None:
        """Makes this task the holder of the rows. Its callback must not keep the query alive."""
        task.sources, self._rows = sources, task
        advance = weakref.WeakMethod(self._advance)

        def on_done() -> None:
            if method := advance():
                method()

        task.when_done(on_done)

    def _advance(self, is_wanted: bool = False) -> Task | StoredRows:
        """Requests rows stored on the workers, if the client wants them. Returns the current holder without waiting."""
        with self._lock:
            rows = self._rows
            if isinstance(rows, Task) and rows.status != PENDING:
                if not has_stored_rows(rows):
                    if rows.status == FINISHED or not self._can_restart():
                        rows.sources = None
                elif is_wanted or self._is_prefetched:
                    self._is_fetching = True
                    self._follow(request_rows(rows), rows.sources)
            return self._rows

    def _can_restart(self) -> bool:
        return self._is_fetching and self._restarts_left > 0

    def _restart(self, failed: Task, error: StarlingError) -> bool:
        """Runs the query again if a source has changed while its rows were fetched. Returns False if it cannot."""
        with self._lock:
            if self._rows is not failed:
                # Another thread has done so.
                return True
            if not (self._can_restart() and source_changes.is_source_change(error)):
                return False
            self._restarts_left -= 1
            frames = cast("Mapping[str, Partitions]", failed.sources)
            self._follow(start_query(self._client._session, self._request, frames), frames)
        warnings.warn(source_changes.restart_warning(str(error)), RuntimeWarning, stacklevel=3)
        return True

    def to_arrow(self, timeout: float | str | None = None) -> pyarrow.Table:
        """Waits for the query, and returns the result as a `pyarrow.Table`.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """
        import pyarrow

        time_left = deadline(timeout)
        while isinstance(rows := self._advance(is_wanted=True), Task):
            try:
                if (table := receive_rows(rows, time_left())) is not None:
                    return table
            except StarlingError as error:
                if not self._restart(rows, error):
                    raise
        for future in rows:
            future._task.wait(time_left())
        fetches = [future._task.fetch() for future in rows]
        return pyarrow.concat_tables(fetch.load(self._client._session, time_left()) for fetch in fetches)

    def to_dask(self, **options: Any) -> dask.dataframe.DataFrame:
        """Waits for the query, and returns the result as a Dask DataFrame.

        A large result stays on the workers. For a query that reads only files, this requires calling `to_dask` before
        the query finishes. With `ORDER BY`, the partitions are in sort order. Each partition's index starts at 0.

        Parameters
        ----------
        **options
            Passed to `pyarrow.Table.to_pandas`.

        Raises
        ------
        StarlingError
            The query has failed.
        """
        with self._lock:
            self._is_prefetched, rows = False, self._rows
        if isinstance(rows, Task):
            if (table := receive_rows(rows)) is not None:
                rows = scatter_table(self._client, table)
            else:
                partitions = take_partitions(self._client, rows)
                for future in partitions:
                    future._task.sources = rows.sources
                self._rows = rows = partitions
        return partitions_to_dask(self._client, rows, options)

    def to_pandas(self, **options: Any) -> pandas.DataFrame:
        """Waits for the query, and returns the result as a pandas DataFrame.

        Parameters
        ----------
        **options
            Passed to `pyarrow.Table.to_pandas`.
        """
        return self.to_arrow().to_pandas(**options)

    def to_polars(self) -> polars.DataFrame:
        """Waits for the query, and returns the result as a Polars DataFrame."""
        import polars

        frame = polars.from_arrow(self.to_arrow())
        assert isinstance(frame, polars.DataFrame)
        return frame

    def __repr__(self) -> str:
        rows = self._advance()
        return f"<Query: {rows.status if isinstance(rows, Task) else FINISHED}, {self.sql!r}>"


def _working_directory() -> str | None:
    """`None` if the directory is gone, or its name is not UTF-8. A statement without relative paths runs anyway."""
    try:
        return os.getcwd().encode().decode()
    except (OSError, UnicodeError):
        return None
