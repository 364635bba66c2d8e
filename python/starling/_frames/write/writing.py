"""Runs `to_parquet` on the engine for row-wise operations over files, with one query per output file."""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import uuid
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import fusion_buckets
from starling._dask_compat.frames import ArrowDatasetEngine, hidden_folder
from starling._frames.decline import Code, Decline, Reason, require
from starling._frames.dtypes import FLOAT64, Dtype, Kind, arrow_type, labels_of, normalize_type, same_dtype
from starling._frames.expressions import Expr, operation_of, options_of, walk
from starling._frames.translate.column import Column, require_column
from starling._frames.translate.frame import Frame
from starling._frames.translate.sql import Statement
from starling._frames.translate.translator import FileTable, Translator
from starling._sql.arrow_exchange import CsvFiles, NumberedFiles, receive_rows, start_write
from starling.errors import ClusterLost, FutureCancelledError, StarlingError

if TYPE_CHECKING:
    from starling._core.task import Task
    from starling.client import Client

logger: Final = logging.getLogger("starling.native")

Query: TypeAlias = tuple[str, dict[str, Any]]
"""SQL, and its tables."""

_COMPRESSIONS: Final = {"none": "uncompressed", "snappy": "snappy", "zstd": "zstd(1)", "gzip": "gzip(9)"}
"""With pyarrow's default compression levels."""
_OPTIONS: Final = {"compression", "custom_metadata", "schema", "index_cols"}
_EXACT_FLOAT_MAX: Final = 2**53
_QUERIES_PER_THREAD: Final = 2
"""Limits concurrency, since each file's rows are buffered in memory until they are written."""
_REFUSALS_MAX: Final = 2
"""If the engine has refused this many more files than it has written, tasks write the rest."""
_TASK_FILE: Final = "task-{}"
"""A task's file never has the name of a query's, since a cancelled query may still create that."""


class ReadError(Exception):
    """Dask's own task cannot read a partition. `error` is its exception, which the program gets."""

    def __init__(self, error: BaseException) -> None:
        super().__init__(error)
        self.error = error


class PartlyWritten(OSError):
    """A write failed halfway. Falling back to Python tasks is unsafe, since new files may have replaced the inputs."""


@dataclass(frozen=True)
class WriteTarget:
    """The files that a `to_parquet` asks for."""

    folder: str
    schema: pa.Schema
    compression: str
    name_function: Callable[[int], Any]
    offset: int

    def file_names(self, count: int) -> list[str]:
        names = [self.name_function(self.offset + number) for number in range(count)]
        are_plain = all(type(name) is str and os.sep not in name for name in names)
        require(are_plain and len(set(names)) == count, "to_parquet with these names")
        return names


@dataclass(frozen=True)
class WritePlan:
    expr: Expr
    statement: Statement
    """The query for a single input file."""
    table_name: str
    table: FileTable
    target: WriteTarget
    files: dict[str, list[int]]
    """Maps each output file name to the numbers of its input files."""


def write_target(translate: Translator, expr: Expr) -> WriteTarget:
    """Declines unless the engine supports the options of this `ToParquet`."""
    translate.require_unchanged("ToParquet", "FusedIO")
    options = options_of(expr)
    extras = options["write_kwargs"]
    require(type(options["fs"]) is LocalFileSystem, "to_parquet into an object store")
    compression = _COMPRESSIONS.get(str(extras["compression"]).lower(), "")
    is_supported = options["engine"] is ArrowDatasetEngine and extras.keys() <= _OPTIONS and compression
    has_extra_options = options["partition_on"] or options["write_metadata_file"] or extras["custom_metadata"]
    require(is_supported and not has_extra_options, Reason("to_parquet with these options", Code.WRITE_OPTIONS))
    schema = _file_schema(expr.frame._meta, extras["schema"], extras["index_cols"])
    name_function = options["name_function"] or "part.{}.parquet".format
    return WriteTarget(options["path"], schema, compression, name_function, options["offset"])


def plan_write(translate: Translator, expr: Expr) -> WritePlan:
    """Declines unless the engine can write the same files as the tasks of this `ToParquet`."""
    target, frame = write_target(translate, expr), translate(expr.frame)
    origin = next(item for item in walk([expr]) if item._name == frame.origin)
    require(not origin.dependencies(), "to_parquet of rows from several files")
    shared, (statement,) = translate.ctes.statements([file_select(frame, expr.frame._meta, target)])
    scans = [name for name, count in statement.names.items() if name in translate.tables for _ in range(min(count, 2))]
    require(len(scans) == 1 and not shared, "to_parquet of rows from several files")
    require_fixed_dtypes(translate, statement.names)
    table = translate.tables[scans[0]]
    if not (isinstance(table, FileTable) and table.is_file_by_file):
        raise Decline("to_parquet of partitions that are not whole files")
    buckets = _fuse_as_dask(expr, table.paths)
    files = dict(zip(target.file_names(len(buckets)), buckets, strict=True))
    return WritePlan(expr, statement, scans[0], table, target, files)


def _fuse_as_dask(expr: Expr, paths: list[str]) -> list[list[int]]:
    """Groups files as Dask's IO fusion does, so that a later write by tasks replaces exactly the same files."""
    lowered = expr.optimize(fuse=False)
    fused = (fusion_buckets(item) for item in walk([lowered]) if operation_of(item).startswith("Fused"))
    buckets = next(fused, [[i] for i in range(len(paths))])
    is_same = len(buckets) == lowered.frame.npartitions and sum(map(len, buckets)) == len(paths)
    require(is_same, "to_parquet of partitions that are not whole files")
    return [list(bucket) for bucket in buckets]


def _file_schema(meta: Any, schema: Any, index: list[str]) -> pa.Schema:
    """With the metadata by which pandas restores dtypes and index."""
    has_all_columns = isinstance(schema, pa.Schema) and len(schema) and sorted(schema.names) == sorted(labels_of(meta))
    require(
        has_all_columns and all(field.nullable for field in schema),
        Reason("to_parquet with this schema", Code.WRITE_SCHEMA),
    )
    try:
        return pa.Table.from_pandas(meta.set_index(index) if index else meta, schema, bool(index)).schema
    except (pa.ArrowException, KeyError, ValueError):
        raise Decline(Reason("to_parquet with this schema", Code.WRITE_SCHEMA)) from None


def file_select(frame: Frame, meta: Any, target: WriteTarget, *more_outputs: str) -> str:
    """The `SELECT` of the files' columns, without an order."""
    columns = dict(zip(labels_of(meta), frame.columns, strict=True))
    outputs = [_file_column(require_column(columns[it.name]), meta.dtypes[it.name], it.type) for it in target.schema]
    named = (f"{text} AS out{i}" for i, text in enumerate([*outputs, *more_outputs]))
    return f"SELECT {', '.join(named)} {frame.from_clause()}"


def _file_column(column: Column, dtype: Dtype, file_type: pa.DataType) -> str:
    """Integers of an outer join are floats in the partitions with a gap, but all files have the type of the `meta`."""
    is_number = pa.types.is_signed_integer(file_type) or file_type == arrow_type(FLOAT64)
    if (integers := column.null_indicator) and is_number and normalize_type(file_type) == arrow_type(dtype):
        # pandas would round a larger integer, so it fails the query.
        return f"({integers} / CAST({integers} BETWEEN {-_EXACT_FLOAT_MAX} AND {_EXACT_FLOAT_MAX} AS BIGINT))"
    has_type = normalize_type(file_type) == arrow_type(column.dtype) != pa.timestamp("s")
    is_supported = has_type and column.kind is not Kind.CATEGORY and same_dtype(column.dtype, dtype)
    require(is_supported, f"writing {column.dtype} as {file_type}")
    # A cast would interpret naive timestamps as local time.
    return f"arrow_cast({column.sql}, 'Int64')" if column.kind is Kind.TIMESTAMP else column.without_nan


def require_fixed_dtypes(translate: Translator, names: Collection[str]) -> None:
    """Declines a write that depends on an assumption, since it runs no query that would check one."""
    reason = "to_parquet of integers that are floats only in the partitions with a gap or NaT"
    require(translate.unmatched_checks.keys().isdisjoint(names), reason)
    require(
        translate.category_checks.keys().isdisjoint(names),
        Reason("to_parquet that depends on unknown categories", Code.UNKNOWN_CATEGORIES),
    )


def run_write(client: Client, write: WritePlan) -> None:
    """Dask's own task writes each partition of CSV that the engine refuses."""
    written, remaining = set[int](), set[int]()
    with temporary_folder(write.target.folder, list(write.files), remaining) as folder:
        queries = (_query_of(write, numbers) for numbers in write.files.values())
        for number, error in write_files(client, write.target, folder, queries):
            if error is None:
                written.add(number)
                continue
            if not isinstance(write.table.source, CsvFiles):
                raise error
            logger.info("a Python task writes partition %d, since the engine has refused it: %s", number, error)
            if number + 1 - len(written) > len(written) + _REFUSALS_MAX:
                break
        remaining.update(set(range(len(write.files))) - written)
        if remaining:
            _write_by_tasks(client, write, folder, sorted(remaining))


def _query_of(write: WritePlan, numbers: list[int]) -> Query:
    tables = {f"{write.table_name}_{i}": select_files(write.table.source, [it]) for i, it in enumerate(numbers)}
    return " UNION ALL ".join(f"({write.statement.with_suffix(f'_{i}').sql})" for i in range(len(numbers))), tables


def write_files(
    client: Client, target: WriteTarget, folder: str, queries: Iterable[Query]
) -> Iterator[tuple[int, StarlingError | None]]:
    """Writes the rows of each query to a file that is named by its number. Yields each number in order, with the
    query's error if it has failed."""
    running = deque[tuple[int, "Task"]]()

    def finish_oldest() -> tuple[int, StarlingError | None]:
        number, query = running.popleft()
        try:
            receive_rows(query)
        except (ClusterLost, FutureCancelledError):
            raise
        except StarlingError as error:
            return number, error
        return number, None

    try:
        for number, (sql, tables) in enumerate(queries):
            while running and len(running) >= _QUERIES_PER_THREAD * sum(client.nthreads().values()):
                yield finish_oldest()
            path = os.path.join(folder, str(number))
            running.append((number, start_write(client, sql, tables, path, target.schema, target.compression)))
        while running:
            yield finish_oldest()
    finally:
        running.clear()


def _write_by_tasks(client: Client, write: WritePlan, folder: str, numbers: list[int]) -> None:
    changes = {"path": folder, "name_function": _TASK_FILE.format, "offset": 0}
    graph = write.expr.substitute_parameters(changes).optimize(fuse=False).frame.optimize()
    keys = graph.__dask_keys__()
    futures = client.get(graph.__dask_graph__(), [keys[number] for number in numbers], sync=False)
    for future in futures:
        if error := future.exception():
            raise ReadError(error)


@contextlib.contextmanager
def temporary_folder(parent: str, names: Sequence[str], by_tasks: Collection[int] = ()) -> Iterator[str]:
    """A folder for files that are named by their numbers. They get their `names` in `parent` once all are complete, so
    tasks can take over after a failure. By then, `by_tasks` must have the numbers of the files that tasks wrote."""
    folder = hidden_folder(parent, uuid.uuid4())
    os.mkdir(folder)
    try:
        yield folder
        temp_names = (_TASK_FILE.format(i) if i in by_tasks else str(i) for i in range(len(names)))
        temp_paths = [os.path.join(folder, name) for name in temp_names]
        _publish(temp_paths, [os.path.join(parent, name) for name in names])
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _publish(temp_paths: list[str], paths: list[str]) -> None:
    for done, (temp_path, path) in enumerate(zip(temp_paths, paths, strict=True)):
        try:
            os.replace(temp_path, path)
        except OSError as error:
            raise PartlyWritten(f"to_parquet has written only {done} of {len(paths)} files: {error}") from error


def select_files(source: NumberedFiles | CsvFiles, numbers: list[int]) -> NumberedFiles | CsvFiles:
    """The table of these consecutive files."""
    paths = [source.paths[number] for number in numbers]
    if isinstance(source, NumberedFiles):
        columns = {name: [values[number] for number in numbers] for name, values in (source.columns or {}).items()}
        return NumberedFiles(paths, numbers[0], columns)
    return CsvFiles(paths, source.schema, source.delimiter, source.nulls)
