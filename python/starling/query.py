"""SQL query handles. Results arrive as an Arrow IPC stream, which pandas, Polars and others read without a copy."""

from __future__ import annotations

import functools
import os
import threading
import warnings
import weakref
from collections.abc import Callable, Generator, Mapping
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from starling import errors
from starling._computations.entry_points import run_computation, set_results, wait_with_bar
from starling._core import event_loop, source_changes
from starling._core.callbacks import wait_for_callback
from starling._core.durations import deadline
from starling._core.scopes import Scope
from starling._core.task import FINISHED, PENDING, Failure, Released, Task
from starling._sql.arrow_exchange import (
    Partitions,
    StoredRows,
    has_stored_rows,
    notes_of,
    receive_rows,
    request_rows,
    start_query,
    take_partitions,
)
from starling._sql.file_tables import Files as Files
from starling._sql.file_tables import Table as Table
from starling._sql.file_tables import locations_of
from starling._sql.frame_tables import frame_to_table, is_frame, partitions_to_dask, scatter_table
from starling._sql.large_integers import to_exact_pandas
from starling._sql.notes import Notes
from starling._sql.notes import Skipped as Skipped
from starling._sql.notes import SkippedFile as SkippedFile
from starling._sql.notes import SkippedRow as SkippedRow
from starling._sql.parameters import Parameters, encode_parameters
from starling._sql.storage_options import describe_storage, encode_storage_options
from starling.errors import FutureCancelledError, QueryWarning, StarlingError

if TYPE_CHECKING:
    import dask.dataframe
    import pandas
    import polars
    import pyarrow

    from starling.client import Client

_T = TypeVar("_T")
Frame: TypeAlias = "pandas.DataFrame | polars.DataFrame | pyarrow.Table | dask.dataframe.DataFrame"
"""One of these, or another table with Arrow's C stream interface."""


class Query:
    """A running query, as :meth:`Client.sql` returns it.

    Deleting this object cancels a query that only reads. If Ctrl-C interrupts the wait for its rows, such a query
    stops, and the next fetch starts it again. A statement that writes survives this object, and is never repeated. A
    `timeout` stops nothing.

    The methods block, also on an asynchronous client. `await query` brings the rows to the client without blocking the
    event loop, and returns the query, as in `(await client.sql(...)).to_pandas()`.

    Whichever call first gets the result raises each of the engine's notes as a :class:`QueryWarning`.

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
        from starling._sql.statements import only_reads

        if not isinstance(sql, str):
            raise TypeError(f"the query is a {type(sql).__qualname__}: pass a string")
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
        self.sql = sql
        self._client = client
        self._request = request
        self._lock = threading.RLock()
        self._starting = threading.RLock()
        # The current holder of the rows. Each holder replaces the previous one, whose memory is then freed.
        self._rows: Task | StoredRows
        # What another start needs, until the query has ended.
        self._frames: dict[str, Partitions | Frame] = {name: it for name, it in tables.items() if name not in files}
        self._is_prefetched = not self._frames
        self._is_stopped = False
        # Only a statement without side effects leaves rows on the workers.
        self._is_fetching = False
        self._restarts_left = source_changes.RESTARTS_MAX
        self._only_reads = only_reads(sql)
        # Filled when the result first arrives.
        self._notes: Notes | None = None
        self._unraised_warnings: list[str] = []
        self._start()
        if not self._only_reads:
            self._run_to_completion()

    def _run_to_completion(self) -> None:
        assert isinstance(self._rows, Task)
        if self._client.asynchronous:
            self._client._statements.add(self, self._rows)
        else:
            self._finish(stacklevel=6)

    def _finish(self, stacklevel: int = 7) -> None:
        """Waits for a statement that writes, and raises its error or warnings. An interrupt cancels the statement.

        The default `stacklevel` is that of the caller of `Client.close`.
        """
        if isinstance(task := self._rows, Task):
            try:
                wait_with_bar([task], task.wait)
            except BaseException:
                if task.status == PENDING:
                    self.cancel()
                raise
            finally:
                self._client._statements.discard(self)
            if not has_stored_rows(task):
                self._keep_notes(notes_of(task))
        self._raise_warnings(stacklevel)

    def _keep_notes(self, notes: Notes) -> None:
        with self._lock:
            if self._notes is None:
                self._notes = notes
                self._unraised_warnings.extend(notes.warnings)

    def _raise_warnings(self, stacklevel: int = 3) -> None:
        with self._lock:
            messages, self._unraised_warnings = self._unraised_warnings, []
        for message in messages:
            warnings.warn(message, QueryWarning, stacklevel=stacklevel)

    def _start(self) -> None:
        run_computation(self._client._session, "sql", self._send)

    def _send(self) -> None:
        """Sends the query.

        Sending may wait for the cluster, so the caller must not hold the lock, which the reader thread takes.
        """
        with Scope(self._client._session, is_blocking=True):
            frames = {}
            for name, given in self._frames.items():
                frames[name] = given if isinstance(given, Partitions) else frame_to_table(self._client, name, given)
                if frames[name].release:
                    # The query releases the partitions of a Dask DataFrame, and so cannot read them again.
                    self._restarts_left = 0
                else:
                    self._frames[name] = frames[name]
            task = start_query(self._client._session, self._request, frames, self._gate())
            set_results(self._client._session, [task])
            with self._lock:
                self._is_stopped = False
                self._follow(task, frames)

    def _gate(self) -> Task | None:
        """A statement that writes waits for the stale calls of Dask's writers."""
        writes = self._client._session.writes
        return writes.gate() if writes.has_any and not self._only_reads else None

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
            if isinstance(rows, Task) and rows.status != PENDING and not self._is_stopped:
                if not has_stored_rows(rows):
                    if rows.status == FINISHED or not self._can_restart():
                        rows.sources, self._frames = None, {}
                elif is_wanted or self._is_prefetched:
                    self._is_fetching = True
                    self._follow(request_rows(rows), rows.sources)
            return self._rows

    def _can_restart(self) -> bool:
        return self._is_fetching and self._restarts_left > 0

    def _restart(self, failed: Task, error: StarlingError) -> bool:
        """Runs the query again if a source has changed while its rows were fetched. Returns False if it cannot."""
        with self._starting:
            if self._rows is not failed:
                # Another thread has done so.
                return True
            if not (self._can_restart() and source_changes.is_source_change(error)):
                return False
            self._restarts_left -= 1
            self._start()
        warnings.warn(source_changes.restart_warning(str(error)), RuntimeWarning, stacklevel=7)
        return True

    def _fetch(self, wait: Callable[[], _T]) -> _T:
        """Calls a function that waits for the rows. An interrupt stops the query until the next fetch."""
        while True:
            with self._starting:
                if self._is_stopped:
                    self._start()
            rows = self._rows
            try:
                return wait_with_bar([rows] if isinstance(rows, Task) else [], wait)
            except FutureCancelledError:
                # An interrupt of another thread's fetch does not end this one.
                if not self._is_stopped and (self._rows is rows or isinstance(self._rows, Released)):
                    raise
            except BaseException as error:
                if not isinstance(error, Exception):
                    self._stop()
                raise
            finally:
                if not (isinstance(rows, Task) and rows.status == PENDING):
                    self._client._statements.discard(self)

    def _stop(self) -> None:
        with self._lock:
            rows = self._rows
            if not isinstance(rows, Task) or not (rows.status == PENDING or has_stored_rows(rows)):
                return
            if not self._only_reads:
                return
            self._is_stopped = True
        self._client._session.release([rows], lets_calls_finish=False)

    def cancel(self) -> None:
        """Stops the query, also one that writes, and drops its rows. Later fetches raise `FutureCancelledError`.

        It does not wait. What a statement has written so far may remain. The frames from :meth:`to_dask` stay usable.

        Examples
        --------
        >>> query = client.sql("SELECT sum(value) FROM generate_series(1, 1000000000000)")
        >>> query.cancel()
        >>> query
        <Query: cancelled, ...>
        """
        self._client._statements.discard(self)
        session = self._client._session
        cancelled = Released(session.new_task("query"))
        cancelled.failure = Failure(errors.CANCELLED, "the query was cancelled: call client.sql again")
        with self._starting, self._lock:
            rows, self._rows = self._rows, cancelled
            self._frames, self._is_stopped = {}, False
        if isinstance(rows, Task) and not isinstance(rows, Released):
            session.release([rows], lets_calls_finish=False)

    def to_arrow(self, timeout: float | str | None = None) -> pyarrow.Table:
        """Waits for the query, and returns the result as a `pyarrow.Table`.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """
        table = self._fetch_table(timeout)
        self._raise_warnings()
        return table

    def _fetch_table(self, timeout: float | str | None = None) -> pyarrow.Table:
        return self._fetch(functools.partial(self._receive_table, deadline(timeout)))

    def _receive_table(self, time_left: Callable[[], float | None]) -> pyarrow.Table:
        import pyarrow

        while isinstance(rows := self._advance(is_wanted=True), Task):
            try:
                if (table := receive_rows(rows, time_left())) is not None:
                    self._keep_notes(notes_of(rows))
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
        self._is_prefetched = False
        frame = partitions_to_dask(self._client, self._fetch(self._take_partitions), options)
        self._raise_warnings()
        return frame

    def _take_partitions(self) -> StoredRows:
        with self._lock:
            rows = self._rows
        if isinstance(rows, Task):
            if (table := receive_rows(rows)) is not None:
                self._keep_notes(notes_of(rows))
                rows = scatter_table(self._client, table)
            else:
                with Scope(self._client._session):
                    partitions = take_partitions(self._client, rows)
                self._keep_notes(partitions.notes)
                for future in partitions:
                    future._task.sources = rows.sources
                self._rows = rows = partitions
                self._frames = {}
        return rows

    def to_pandas(self, **options: Any) -> pandas.DataFrame:
        """Waits for the query, and returns the result as a pandas DataFrame.

        An integer column with NULLs becomes `float64`, unless it has a value beyond 2**53 that this could round. Then
        it becomes `Int64` or `UInt64`.

        Parameters
        ----------
        **options
            Passed to `pyarrow.Table.to_pandas`.
        """
        table = self._fetch_table()
        self._raise_warnings()
        return to_exact_pandas(table, options)

    def to_polars(self) -> polars.DataFrame:
        """Waits for the query, and returns the result as a Polars DataFrame."""
        import polars

        frame = polars.from_arrow(self._fetch_table())
        assert isinstance(frame, polars.DataFrame)
        self._raise_warnings()
        return frame

    def skipped(self) -> Skipped:
        """Waits for the query, and returns the files and rows that `on_bad_file` and `on_bad_row` have left out.

        This fetches the rows, so call :meth:`to_dask` first if they should stay on the workers.

        Examples
        --------
        >>> client.sql("SELECT 1").skipped()
        Skipped(file_count=0, row_count=0, files=[], rows=[])
        """
        if self._notes is None:
            self._fetch_table()
        assert self._notes is not None
        self._raise_warnings()
        return self._notes.skipped

    def __await__(self) -> Generator[Any, None, Query]:
        yield from self._receive_async().__await__()
        self._raise_warnings()
        return self

    async def _receive_async(self) -> None:
        while isinstance(rows := self._advance(is_wanted=True), Task) and rows.status == PENDING:
            await wait_for_callback(rows.when_done)
        # This waits again only if the query has to start over.
        await event_loop.in_thread(self._fetch_table)

    def __repr__(self) -> str:
        rows = self._advance()
        status = rows.status if isinstance(rows, Task) else FINISHED
        return f"<Query: {'interrupted' if self._is_stopped else status}, {self.sql!r}>"


def _working_directory() -> str | None:
    """`None` if the directory is gone, or its name is not UTF-8. A statement without relative paths runs anyway."""
    try:
        return os.getcwd().encode().decode()
    except (OSError, UnicodeError):
        return None
