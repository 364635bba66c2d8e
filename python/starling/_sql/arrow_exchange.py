"""Exchanges Arrow data between Python tasks and SQL queries, as partitions that stay on the workers."""

from __future__ import annotations

import json
import math
import os
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from starling._core.client_base import ClientBase
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._core.task import FINISHED, Task
from starling._protocol.partitions import as_partition, load_table
from starling._sql.file_tables import Table, locations_of
from starling._sql.notes import Notes, Skipped, read_notes
from starling.future import Future

if TYPE_CHECKING:
    import pyarrow


__all__ = ["CsvFiles", "Partitions", "StoredRows", "as_partition", "fetch_rows", "store_rows"]

FILE_NUMBER_COLUMN: Final = "__starling_file"
_NULL_COLUMNS_KEY: Final = b"starling.null_columns"


class Partitions:
    """A table whose partitions are task outputs from :func:`as_partition`, or the result of :func:`store_rows`.

    Parameters
    ----------
    futures
        The partitions, which may be unfinished. Only a query with joins or subqueries waits for all of them.
    schema
        The columns, matched by name. Types may differ only in physical layout, such as `string` and `large_string`.
    release
        True to drop the futures once a query holds them. Unless they are held elsewhere, the workers then free each
        partition after it is read. The table can be used in only one query.
    """

    def __init__(self, futures: Sequence[Future], schema: pyarrow.Schema, release: bool = False) -> None:
        self._futures: list[Future] | None = list(futures)
        self.schema, self.release = schema, release

    @property
    def futures(self) -> list[Future]:
        if self._futures is None:
            raise ValueError("an earlier query has released these partitions: pass release=False to use them again")
        return self._futures


class ParquetFiles(NamedTuple):
    """A table of exactly these Parquet files, with the number of each row's file in `FILE_NUMBER_COLUMN`."""

    paths: list[str]
    first_number: int = 0
    columns: Mapping[str, list[int]] | None = None
    """More columns, each with one value for each file."""
    schema_files: list[int] | None = None
    """The indices of some files among which all schemas occur. By default the client reads those of all files."""


class JoinInput(NamedTuple):
    """One side of a join that :func:`write_join` writes."""

    sql: str
    partition: str
    """An expression over the query's columns: the number of each row's partition."""


class CsvFiles:
    """A strict CSV table, without type inference or error recovery: a query gets the same values as pandas, or fails.

    The files are in UTF-8, quote with `"`, and begin with the same header line. Blank lines are skipped. Values are
    checked only in the columns that a query reads. Floats are rounded correctly, as by pandas with
    `float_precision="round_trip"`.

    Parameters
    ----------
    paths
        Exactly these files.
    schema
        The names and types of all columns, by position: int64, float64, bool, a string type, or ISO timestamps.
    delimiter
        One ASCII character.
    nulls
        The fields that are missing values in every column, quoted or not. The empty one counts only if it is listed.
    """

    def __init__(
        self, paths: Iterable[str | os.PathLike[str]], schema: pyarrow.Schema, delimiter: str, nulls: Sequence[str]
    ) -> None:
        if len(delimiter) != 1 or not delimiter.isascii() or delimiter in '" \r\n':
            raise ValueError(
                f"the delimiter is {delimiter!r}: pass one ASCII character other than a quote, space or newline"
            )
        if numbers := list(filter(is_number, nulls)):
            raise ValueError(f"the nulls {numbers} are numbers, which pandas matches in any spelling: leave them out")
        self.paths = [os.fspath(path) for path in paths]
        self.schema, self.delimiter, self.nulls = schema, delimiter, list(nulls)


class StoredRows(list[Future]):
    """The partitions of a result, each of which loads as a `pyarrow.Table` of `schema`."""

    def __init__(self, futures: Iterable[Future], schema: pyarrow.Schema) -> None:
        super().__init__(futures)
        metadata = dict(schema.metadata or {})
        indices = metadata.pop(_NULL_COLUMNS_KEY, None)
        self.schema = schema if indices is None else schema.with_metadata(metadata)
        self.null_columns = None if indices is None else {schema.names[index] for index in json.loads(indices)}
        """The columns with a NULL, if the engine has reported them."""
        self.notes = Notes([], Skipped())
        """The notes of the query that has made the partitions."""


TemporaryTable: TypeAlias = "list[str] | Table | Partitions | ParquetFiles | CsvFiles"
"""A table for a single query. A list names Parquet files literally: no globs, directories or partition columns."""


def fetch_rows(
    client: ClientBase, sql: str, tables: Mapping[str, TemporaryTable], on_started: Callable[[], None] | None = None
) -> pyarrow.Table:
    """Runs a query, and returns its rows. Raises `StarlingError` if it fails, or a task of its partitions does.

    `on_started` is called while the query runs.
    """
    query = start_query(client._session, {"sql": sql, "is_isolated": True}, tables)
    if on_started:
        on_started()
    return receive_rows(query)


def store_rows(
    client: ClientBase,
    sql: str,
    tables: Mapping[str, TemporaryTable],
    by: Sequence[str] = (),
    count: int | None = None,
    partition_column: str | None = None,
) -> StoredRows:
    """Runs a query, waits for it, and leaves its rows on the workers in at least one partition.

    With `ORDER BY`, the partitions are in sort order. A recomputed partition has the same rows, as far as the query
    determines them, but their order may differ after joins, aggregations and ties.

    Parameters
    ----------
    client, sql, tables
        As for :func:`fetch_rows`.
    by
        The columns to hash-partition by. NULLs compare equal.
    count
        The number of partitions; more than one needs `by` or `partition_column`. By default they have sizes that suit
        pandas.
    partition_column
        A column of `BIGINT` with the number of each row's partition.
    """
    request = {"sql": sql, "is_isolated": True, "destination": "workers"}
    numbering = {"partition_column": partition_column} if partition_column else {}
    query = start_query(client._session, request | numbering, tables)
    receive_rows(query)
    return take_partitions(client, query, by, count)


def start_store(client: ClientBase, sql: str, tables: Mapping[str, TemporaryTable]) -> Task:
    """Starts a query that leaves its rows on the workers, for :func:`take_partitions`. The scan of one CSV file keeps
    its order if it becomes one partition."""
    return start_query(client._session, {"sql": sql, "is_isolated": True, "destination": "workers"}, tables)


def fetch_or_store_rows(client: ClientBase, sql: str, tables: Mapping[str, TemporaryTable]) -> list[Any]:
    """Runs a query, and returns its only partition: a `pyarrow.Table` if it is small, and otherwise a future."""
    query = start_query(client._session, {"sql": sql, "is_isolated": True, "destination": "by_size"}, tables)
    rows = receive_rows(query)
    return list(take_partitions(client, query, count=1)) if rows is None else [rows]


def start_write(
    client: ClientBase,
    sql: str,
    tables: Mapping[str, TemporaryTable],
    path: str,
    schema: pyarrow.Schema,
    compression: str,
) -> Task:
    """Starts writing a query's rows to a Parquet file on a worker. Single-file scans, and their unions, keep their
    order."""
    file = _describe_file(path, schema, compression)
    return start_query(client._session, {"sql": sql, "is_isolated": True, "file": file}, tables)


def write_join(
    client: ClientBase,
    sql: str,
    inputs: Mapping[str, JoinInput],
    tables: Mapping[str, TemporaryTable],
    folder: str,
    count: int,
    schema: pyarrow.Schema,
    compression: str,
) -> None:
    """Writes `count` Parquet files, which are named by the numbers of their partitions.

    The `inputs` read `tables`, and `sql` reads only the inputs. It runs on some partitions at a time, and must be
    sorted by its last column, which is each row's partition and is not written.
    """
    files = {"template": _describe_file(folder, schema, compression), "count": count}
    write = {"inputs": {name: item._asdict() for name, item in inputs.items()}, "files": files}
    receive_rows(start_query(client._session, {"sql": sql, "is_isolated": True, "join_write": write}, tables))


def _describe_file(path: str, schema: pyarrow.Schema, compression: str) -> dict[str, Any]:
    return {"path": path, "schema": list(schema.serialize().to_pybytes()), "compression": compression}


def start_query(
    session: Session, request: Mapping[str, Any], tables: Mapping[str, TemporaryTable], gate: Task | None = None
) -> Task:
    """Sends a request with these tables, without waiting. A statement that writes may have to follow a `gate`."""
    inputs: list[Task] = []
    temporary = {name: _describe_table(name, table, inputs) for name, table in tables.items()}

    def send() -> Task:
        message = {**request, "temporary": temporary, "inputs": [task.number for task in inputs]}
        return session.query(json.dumps(message).encode())

    if gate is None:
        query = session.deferrals.buffer("query", inputs, send)
    else:
        query = session.deferrals.buffer("query", [*inputs, gate], send, is_write=True)
    for table in tables.values():
        if isinstance(table, Partitions) and table.release:
            table._futures = None
    return query


def receive_rows(query: Task, timeout: float | None = None) -> pyarrow.Table | None:
    """Waits for a query. Returns its rows, or `None` if they have stayed on the workers."""
    query.wait(timeout)
    (rows,) = query.fetch().pieces(query._session)
    return load_table(rows) if len(rows) else None


def notes_of(query: Task) -> Notes:
    """The notes that came with the rows of a finished query. Raises its error if it has failed."""
    (rows,) = query.fetch().pieces(query._session)
    return read_notes(rows)


def has_stored_rows(query: Task) -> bool:
    """True if a query has finished, and left its rows on the workers."""
    try:
        return query.status == FINISHED and not len(query.fetch().pieces(query._session)[0])
    except (OSError, MemoryError):
        # The rows arrived, but cannot be mapped. Whoever reads them gets this error.
        return False


def request_rows(query: Task) -> Task:
    """Requests the rows that a query has left on the workers, without waiting."""
    return query._session.query(json.dumps({"rows_of": query.number}).encode())


def take_partitions(client: ClientBase, query: Task, by: Sequence[str] = (), count: int | None = None) -> StoredRows:
    """Makes partitions of the rows that a query has left on the workers."""
    session, name = client._session, f"query-{uuid.uuid4().hex}"

    def request_partitions(tasks: list[Task]) -> Any:
        details = {"query": query.number, "layout": {"by": list(by), "count": count}}
        request = RpcRequest(session, "query_partitions", {**details, "tasks": [task.number for task in tasks]})
        try:
            return request.send_and_wait(flags=0)
        except BaseException:
            request.cancel()
            raise

    tasks = [session.new_task((name, index)) for index in range(count or request_partitions([])["count"])]
    session.scopes.own(tasks)
    empty_stream = bytes(request_partitions(tasks)["schema"])
    for task in tasks:
        session.name(task.key, task)
    rows = StoredRows((Future(task, client) for task in tasks), load_table(empty_stream).schema)
    rows.notes = read_notes(empty_stream)
    return rows


def _describe_table(name: str, table: TemporaryTable, inputs: list[Task]) -> dict[str, Any]:
    """The JSON of a table. Its partitions are appended to `inputs`."""
    if isinstance(table, Partitions):
        start = len(inputs)
        inputs += (future._task for future in table.futures)
        return {"partitions": {"inputs": {"start": start, "end": len(inputs)}, "schema": _encode_schema(table.schema)}}
    if isinstance(table, CsvFiles):
        syntax = {"delimiter": ord(table.delimiter), "nulls": table.nulls}
        return {"csv": {**_describe_paths(table.paths), "schema": _encode_schema(table.schema), **syntax}}
    if isinstance(table, ParquetFiles):
        options = {"first_number": table.first_number, "schema_files": table.schema_files}
        return {"parquet": {**_describe_paths(table.paths), "columns": table.columns or {}, **options}}
    if isinstance(table, list):
        return {"parquet": _describe_paths(table)}
    return {"locations": {"locations": locations_of(name, table), "options": table.options}}


def is_number(text: str) -> bool:
    """True for a string that `CsvFiles` refuses among its `nulls`."""
    try:
        return not math.isnan(float(text))
    except ValueError:
        return False


def _describe_paths(paths: Iterable[str]) -> dict[str, Any]:
    """Sends the common prefix once, since a request has a size limit."""
    absolute = _absolute(paths)
    prefix = os.path.commonprefix(absolute)  # noqa: RUF071
    return {"prefix": prefix, "paths": [path[len(prefix) :] for path in absolute]}


def _absolute(paths: Iterable[str]) -> list[str]:
    """Makes paths absolute, since the `starling client` subprocess does not follow this process's working directory."""
    given = map(os.fspath, paths)
    return [path if "://" in path or os.path.isabs(path) else os.path.join(os.getcwd(), path) for path in given]


def _encode_schema(schema: pyarrow.Schema) -> list[int]:
    return list(schema.remove_metadata().serialize().to_pybytes())
