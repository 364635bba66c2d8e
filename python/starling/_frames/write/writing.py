"""Runs `to_parquet` on the engine for row-wise operations over files, with one query per output file.

The writes of joins also use the options, the temporary folder and the queries for single files that are defined here.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import errno
import logging
import os
import shutil
import threading
import uuid
import warnings
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat import overwrite_commit, staged_overwrites
from starling._dask_compat.expressions import fusion_buckets
from starling._dask_compat.frames import ArrowDatasetEngine, hidden_folder
from starling._dask_compat.staged_names import is_staging_folder
from starling._frames.decline import Code, Decline, Reason, require
from starling._frames.expressions import Expr, operation_of, options_of, walk
from starling._frames.translate.sql import Statement
from starling._frames.translate.translator import FileTable, Translator
from starling._frames.write.file_columns import make_file_schema, require_fixed_dtypes, select_file_columns
from starling._sql.arrow_exchange import CsvFiles, ParquetFiles, TemporaryTable, receive_rows, start_write
from starling.errors import ClusterLost, FutureCancelledError, StarlingError

if TYPE_CHECKING:
    from starling._core.task import Task
    from starling.client import Client

logger: Final = logging.getLogger("starling.native")

_COMPRESSIONS: Final = {"none": "uncompressed", "snappy": "snappy", "zstd": "zstd(1)", "gzip": "gzip(9)"}
"""The engine's name for each codec of pyarrow, with pyarrow's default compression level."""
_KNOWN_WRITE_KWARGS: Final = {"compression", "custom_metadata", "schema", "index_cols"}
"""Any other keyword is an option of pyarrow's writer."""
_QUERIES_PER_THREAD: Final = 2
"""Limits concurrency, since each file's rows are buffered in memory until they are written."""
_REFUSALS_MAX: Final = 2
"""Once the refused files outnumber the written ones by more than this, tasks write all the rest."""
_TASK_FILE: Final = "task-{}"
"""The temporary name of a file that a task writes. It differs from the name that the query for the same partition uses,
since a cancelled query may still create its file."""

_UNSUPPORTED_OPTIONS: Final = Reason("to_parquet with these options", Code.WRITE_OPTIONS)
_SEVERAL_FILES: Final = "to_parquet of rows from several files"
_NOT_WHOLE_FILES: Final = "to_parquet of partitions that are not whole files"


class ReadError(Exception):
    """Dask's own task cannot read a partition. `error` is the task's exception, which the user's program gets."""

    def __init__(self, error: BaseException) -> None:
        super().__init__(error)
        self.error = error


class PartlyWritten(OSError):
    """A write failed halfway. Falling back to Python tasks is unsafe, since new files may have replaced the inputs.

    A write in the background fails its future with a task that raises this error, so pickles name it and its module.
    """


@dataclass(frozen=True)
class ParquetDestination:
    """Where and how a `to_parquet` writes its files."""

    folder: str
    schema: pa.Schema
    compression: str
    name_function: Callable[[int], Any]
    offset: int
    """The number of the first file."""
    old_entries: bytes | None
    """If `folder` is the staging folder of an overwrite, the listing of what its commit removes."""

    def make_file_names(self, count: int) -> list[str]:
        """Declines unless the names are distinct strings without a folder."""
        names = [self.name_function(self.offset + number) for number in range(count)]
        are_plain = all(type(name) is str and os.sep not in name for name in names)
        require(are_plain and len(set(names)) == count, "to_parquet with these names")
        return names


@dataclass(frozen=True)
class WritePlan:
    """A `to_parquet` in which each output file has the rows of one or more whole input files."""

    expr: Expr
    statement: Statement
    """The query for a single input file."""
    table_name: str
    table: FileTable
    target: ParquetDestination
    files: dict[str, list[int]]
    """Maps each output file name to the numbers of its input files."""


class FileQuery(NamedTuple):
    """The query for the rows of one output file."""

    sql: str
    tables: dict[str, TemporaryTable]


class FileOutcome(NamedTuple):
    number: int
    error: StarlingError | None
    """None if the query has written the file."""


def write_target(translate: Translator, expr: Expr) -> ParquetDestination:
    """Reads the options of a `ToParquet`. Declines unless the engine supports them."""
    translate.require_unchanged("ToParquet", "FusedIO")
    options = options_of(expr)
    write_kwargs = options["write_kwargs"]
    require(type(options["fs"]) is LocalFileSystem, "to_parquet into an object store")

    codec = str(write_kwargs["compression"]).lower()
    uses_pyarrow = options["engine"] is ArrowDatasetEngine
    is_supported = uses_pyarrow and write_kwargs.keys() <= _KNOWN_WRITE_KWARGS and codec in _COMPRESSIONS
    has_extra_options = options["partition_on"] or options["write_metadata_file"] or write_kwargs["custom_metadata"]
    require(is_supported and not has_extra_options, _UNSUPPORTED_OPTIONS)

    schema = make_file_schema(expr.frame._meta, write_kwargs["schema"], write_kwargs["index_cols"])
    name_function = options["name_function"] or "part.{}.parquet".format
    overwrite = staged_overwrites.overwrite_of(expr)
    old_entries = overwrite.old_entries if overwrite else None
    compression = _COMPRESSIONS[codec]
    return ParquetDestination(options["path"], schema, compression, name_function, options["offset"], old_entries)


def plan_write(translate: Translator, expr: Expr) -> WritePlan:
    """Declines unless the engine can write the same files as the tasks of this `ToParquet`."""
    target = write_target(translate, expr)
    frame = translate(expr.frame)
    # Rows that originate in a step with inputs, such as a grouping, do not belong to any one file.
    origin = find_expr(expr, frame.origin)
    require(not origin.dependencies(), _SEVERAL_FILES)

    select = select_file_columns(frame, expr.frame._meta, target.schema)
    stored_tables, (statement,) = translate.ctes.statements([select])
    table_name = find_only_scan(translate, statement)
    if table_name is None or stored_tables:
        raise Decline(_SEVERAL_FILES)
    require_fixed_dtypes(translate, statement.names)

    table = translate.tables[table_name]
    if not (isinstance(table, FileTable) and table.is_file_by_file):
        raise Decline(_NOT_WHOLE_FILES)
    buckets = _group_files_like_dask(expr, len(table.paths))
    file_names = target.make_file_names(len(buckets))
    files = dict(zip(file_names, buckets, strict=True))
    return WritePlan(expr, statement, table_name, table, target, files)


def find_expr(root: Expr, name: str) -> Expr:
    """Returns the subexpression with this `_name`, which must exist."""
    return next(expr for expr in walk([root]) if expr._name == name)


def find_only_scan(translate: Translator, statement: Statement) -> str | None:
    """Returns the name of the statement's table, if it reads only one, and scans it only once.

    A query for one output file sees only some of the table's files. A second scan, as in `df.x - df.x.mean()`, would
    need them all.
    """
    table_names = [name for name in statement.names if name in translate.tables]
    if len(table_names) != 1:
        return None
    (table_name,) = table_names
    scan_count = statement.names[table_name]
    return table_name if scan_count == 1 else None


def _group_files_like_dask(expr: Expr, file_count: int) -> list[list[int]]:
    """Returns the numbers of the input files in each partition, after Dask's IO fusion. With the same partitions, a
    later write by tasks replaces exactly the files that the engine has written."""
    optimized = expr.optimize(fuse=False)
    fused_read = next((step for step in walk([optimized]) if operation_of(step).startswith("Fused")), None)
    buckets = [[number] for number in range(file_count)] if fused_read is None else fusion_buckets(fused_read)
    require(len(buckets) == optimized.frame.npartitions, _NOT_WHOLE_FILES)
    require(sum(map(len, buckets)) == file_count, _NOT_WHOLE_FILES)
    return [list(bucket) for bucket in buckets]


def run_write(client: Client, write: WritePlan) -> None:
    """Writes all files. If the engine refuses the CSV of a partition, Dask's own task writes that partition."""
    left_to_tasks: set[int] = set()
    with temporary_folder(write.target, list(write.files), left_to_tasks) as folder:
        written = _write_by_queries(client, write, folder)
        left_to_tasks.update(set(range(len(write.files))) - written)
        if left_to_tasks:
            _write_by_tasks(client, write, folder, sorted(left_to_tasks))


def _write_by_queries(client: Client, write: WritePlan, folder: str) -> set[int]:
    """Returns the numbers of the output files that the engine has written."""
    written: set[int] = set()
    refusals = 0
    queries = (_make_file_query(write, input_numbers) for input_numbers in write.files.values())
    for number, error in write_files(client, write.target, folder, queries):
        if error is None:
            written.add(number)
            continue
        if not isinstance(write.table.source, CsvFiles):
            raise error
        logger.info("a Python task writes partition %d, since the SQL engine has refused it: %s", number, error)
        refusals += 1
        if refusals - len(written) > _REFUSALS_MAX:
            break
    return written


def _make_file_query(write: WritePlan, input_numbers: list[int]) -> FileQuery:
    """Combines one copy of the plan's statement for each input file. The engine keeps the order of the rows in scans of
    single files and in their union, so the query needs no sort."""
    selects = []
    tables: dict[str, TemporaryTable] = {}
    for position, number in enumerate(input_numbers):
        suffix = f"_{position}"
        tables[write.table_name + suffix] = select_files(write.table.source, [number])
        selects.append(f"({write.statement.with_suffix(suffix).sql})")
    return FileQuery(" UNION ALL ".join(selects), tables)


def select_files(source: ParquetFiles | CsvFiles, numbers: list[int]) -> ParquetFiles | CsvFiles:
    """Returns a table of only these files of the source. The numbers must be consecutive."""
    paths = [source.paths[number] for number in numbers]
    if not isinstance(source, ParquetFiles):
        return CsvFiles(paths, source.schema, source.delimiter, source.nulls)
    columns = {}
    for name, value_by_file in (source.columns or {}).items():
        columns[name] = [value_by_file[number] for number in numbers]
    return ParquetFiles(paths, first_number=numbers[0], columns=columns)


def write_files(
    client: Client, target: ParquetDestination, folder: str, queries: Iterable[FileQuery]
) -> Iterator[FileOutcome]:
    """Writes the rows of each query to a file in `folder`, whose name is the query's number. Runs several queries at
    once, and yields their outcomes in order."""
    running: deque[tuple[int, Task]] = deque()

    def wait_for_oldest() -> FileOutcome:
        number, task = running.popleft()
        try:
            receive_rows(task)
        except (ClusterLost, FutureCancelledError):
            raise
        except StarlingError as error:
            return FileOutcome(number, error)
        return FileOutcome(number, None)

    try:
        for number, query in enumerate(queries):
            while running and len(running) >= _QUERIES_PER_THREAD * sum(client.nthreads().values()):
                yield wait_for_oldest()
            path = os.path.join(folder, str(number))
            # Only `running` may refer to the task, so that clearing it cancels the query.
            running.append(
                (number, start_write(client, query.sql, query.tables, path, target.schema, target.compression))
            )
        while running:
            yield wait_for_oldest()
    finally:
        running.clear()


def _write_by_tasks(client: Client, write: WritePlan, folder: str, numbers: list[int]) -> None:
    """Runs Dask's own tasks for these partitions, with the temporary folder as their destination."""
    changes = {"path": folder, "name_function": _TASK_FILE.format, "offset": 0, "fmd": None}
    redirected = write.expr.substitute_parameters(changes)
    # Dask lowers `ToParquet` to a barrier, whose `frame` has one writing task for each partition.
    writes = redirected.optimize(fuse=False).frame.optimize()
    keys = writes.__dask_keys__()
    futures = client.get(writes.__dask_graph__(), [keys[number] for number in numbers], sync=False)
    for future in futures:
        if error := future.exception():
            raise ReadError(error)


@contextlib.contextmanager
def temporary_folder(
    target: ParquetDestination, file_names: Sequence[str], written_by_tasks: Collection[int] = ()
) -> Iterator[str]:
    """Yields a hidden folder in that of `target`, in which the caller writes files that are named by their numbers.

    If the block succeeds, the files move up and get their `file_names`. If it fails, the target is unchanged, so tasks
    can take over. `written_by_tasks` is read only after the block, which may add the numbers of files to it.
    If the target is the staging folder of an overwrite, that is committed too.
    """
    parent = target.folder
    folder = hidden_folder(parent, uuid.uuid4())
    staged_overwrites.make_staging_folder(LocalFileSystem(), parent)
    os.makedirs(folder, staged_overwrites.folder_mode(os.path.join(parent, name) for name in file_names))
    try:
        yield folder
        _publish_files(folder, parent, file_names, written_by_tasks)
    except BaseException:
        if target.old_entries is not None:
            shutil.rmtree(parent, ignore_errors=True)
        raise
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    if target.old_entries is not None:
        _commit_overwrite(parent, file_names, target.old_entries)


def _publish_files(folder: str, parent: str, file_names: Sequence[str], written_by_tasks: Collection[int]) -> None:
    for number, name in enumerate(file_names):
        temporary_name = _TASK_FILE.format(number) if number in written_by_tasks else str(number)
        try:
            _replace_file(os.path.join(folder, temporary_name), os.path.join(parent, name))
        except OSError as error:
            if is_staging_folder(parent):
                # The table is unchanged, so tasks can take over.
                raise
            raise PartlyWritten(f"to_parquet has written only {number} of {len(file_names)} files: {error}") from error


def _replace_file(source: str, path: str) -> None:
    """Like a task that writes to `path`, this keeps the old file's permissions, and follows a symbolic link."""
    overwrite_commit.inherit_permissions(source, path)
    try:
        os.replace(source, os.path.realpath(path))
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        shutil.copyfile(source, path)


def _commit_overwrite(staging: str, file_names: Sequence[str], old_entries: bytes) -> None:
    """Commits on another thread, so that Ctrl-C cannot leave a mix of old and new files."""

    outcome: concurrent.futures.Future[None] = concurrent.futures.Future()

    def commit() -> None:
        if not outcome.set_running_or_notify_cancel():
            return
        try:
            overwrite_commit.commit(LocalFileSystem(), True, staging, list(file_names), old_entries)
        except Exception as error:
            shutil.rmtree(staging, ignore_errors=True)
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    try:
        threading.Thread(target=commit, name="starling-commit", daemon=False).start()
        outcome.result()
    except KeyboardInterrupt:
        if not outcome.cancel():
            state = outcome.exception() or f"to_parquet has replaced {os.path.dirname(staging)} despite the interrupt"
            warnings.warn(str(state), RuntimeWarning, stacklevel=1)
        raise
    except OSError as error:
        raise PartlyWritten(str(error)) from error
