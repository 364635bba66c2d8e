"""Runs `to_parquet` on the engine for row-wise operations over files, with one query per output file."""

from __future__ import annotations

import copy
import os
import shutil
import uuid
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import fusion_buckets
from starling._dask_compat.frames import ArrowDatasetEngine
from starling._frames.column import Column, require_column
from starling._frames.decline import Decline, require
from starling._frames.dtypes import Dtype, Kind, arrow_type, labels_of, normalize_type, same_dtype
from starling._frames.expressions import Expr, operation_of, options_of, walk
from starling._frames.sql import Statement
from starling._frames.translator import FileTable, Translator
from starling._sql.arrow_exchange import CsvFiles, NumberedFiles, receive_rows, start_write

if TYPE_CHECKING:
    from starling._core.session import Task
    from starling.client import Client

_COMPRESSIONS: Final = {"none": "uncompressed", "snappy": "snappy", "zstd": "zstd(1)", "gzip": "gzip(9)"}
"""With pyarrow's default compression levels."""
_OPTIONS: Final = {"compression", "custom_metadata", "schema", "index_cols"}
_QUERIES_PER_THREAD: Final = 2
"""Limits concurrency, since each file's rows are buffered in memory until they are written."""


class PartlyWritten(OSError):
    """A write failed halfway. Falling back to Python tasks is unsafe, since new files may have replaced the inputs."""


@dataclass(frozen=True)
class WritePlan:
    expr: Expr
    statement: Statement
    """The query for a single input file."""
    table_name: str
    table: FileTable
    schema: pa.Schema
    compression: str
    folder: str
    files: dict[str, list[str]]
    """Maps each output file name to its input files."""


def plan_write(translate: Translator, expr: Expr) -> WritePlan:
    """Declines unless the engine can write the same files as the tasks of this `ToParquet`."""
    translate.require_unchanged("ToParquet", "FusedIO")
    options, meta = options_of(expr), expr.frame._meta
    extras = options["write_kwargs"]
    require(type(options["fs"]) is LocalFileSystem, "to_parquet into an object store")
    compression = _COMPRESSIONS.get(str(extras["compression"]).lower(), "")
    is_supported = options["engine"] is ArrowDatasetEngine and extras.keys() <= _OPTIONS and compression
    has_extra_options = options["partition_on"] or options["write_metadata_file"] or extras["custom_metadata"]
    require(is_supported and not has_extra_options, "to_parquet with these options")

    frame, schema = translate(expr.frame), _file_schema(meta, extras["schema"], extras["index_cols"])
    origin = next(item for item in walk([expr]) if item._name == frame.origin)
    require(not origin.dependencies(), "to_parquet of rows from several files")
    columns = dict(zip(labels_of(meta), frame.columns, strict=True))
    outputs = [_output(require_column(columns[field.name]), meta.dtypes[field.name], field.type) for field in schema]
    select = f"SELECT {', '.join(f'{it} AS out{i}' for i, it in enumerate(outputs))} {frame.from_clause()}"
    shared, (statement,) = translate.ctes.statements([select])
    scans = [name for name, count in statement.names.items() if name in translate.tables for _ in range(min(count, 2))]
    require(len(scans) == 1 and not shared, "to_parquet of rows from several files")
    table = translate.tables[scans[0]]
    if not (isinstance(table, FileTable) and table.is_file_by_file):
        raise Decline("to_parquet of partitions that are not whole files")
    name_of = options["name_function"] or "part.{}.parquet".format
    files = {name_of(i): paths for i, paths in enumerate(_fuse_as_dask(expr, table.paths), options["offset"])}
    require(all(type(name) is str and os.sep not in name for name in files), "to_parquet with these names")
    return WritePlan(expr, statement, scans[0], table, schema, compression, options["path"], files)


def _fuse_as_dask(expr: Expr, paths: list[str]) -> list[list[str]]:
    """Groups files as Dask's IO fusion does, so that a later write by tasks replaces exactly the same files."""
    lowered = expr.optimize(fuse=False)
    fused = (fusion_buckets(item) for item in walk([lowered]) if operation_of(item).startswith("Fused"))
    buckets = next(fused, [[i] for i in range(len(paths))])
    is_same = len(buckets) == lowered.frame.npartitions and sum(map(len, buckets)) == len(paths)
    require(is_same, "to_parquet of partitions that are not whole files")
    return [[paths[i] for i in bucket] for bucket in buckets]


def _file_schema(meta: Any, schema: Any, index: list[str]) -> pa.Schema:
    """With the metadata by which pandas restores dtypes and index."""
    has_all_columns = isinstance(schema, pa.Schema) and len(schema) and sorted(schema.names) == sorted(labels_of(meta))
    require(has_all_columns and all(field.nullable for field in schema), "to_parquet with this schema")
    try:
        return pa.Table.from_pandas(meta.set_index(index) if index else meta, schema, bool(index)).schema
    except (pa.ArrowException, KeyError, ValueError):
        raise Decline("to_parquet with this schema") from None


def _output(column: Column, dtype: Dtype, file_type: pa.DataType) -> str:
    is_supported = column.kind is not Kind.CATEGORY and normalize_type(file_type) == arrow_type(
        column.dtype
    ) != pa.timestamp("s")
    require(is_supported and same_dtype(column.dtype, dtype), f"writing {column.dtype} as {file_type}")
    # A cast would interpret naive timestamps as local time.
    return f"arrow_cast({column.sql}, 'Int64')" if column.kind is Kind.TIMESTAMP else column.without_nan


def run_write(client: Client, write: WritePlan) -> None:
    """Writes temporary files and renames them once all are complete, so tasks can take over after a failure."""
    folder = os.path.join(write.folder, f".starling-{uuid.uuid4().hex}")
    temp_paths = [os.path.join(folder, str(number)) for number in range(len(write.files))]
    running: deque[Task] = deque()
    os.mkdir(folder)
    try:
        for paths, temp_path in zip(write.files.values(), temp_paths, strict=True):
            while running and len(running) >= _QUERIES_PER_THREAD * sum(client.nthreads().values()):
                receive_rows(running.popleft())
            tables = {f"{write.table_name}_{i}": _one_file(write.table.source, path) for i, path in enumerate(paths)}
            sql = " UNION ALL ".join(f"({write.statement.with_suffix(f'_{i}').sql})" for i in range(len(paths)))
            running.append(start_write(client, sql, tables, temp_path, write.schema, write.compression))
        while running:
            receive_rows(running.popleft())
        _publish(temp_paths, [os.path.join(write.folder, name) for name in write.files])
    finally:
        running.clear()
        shutil.rmtree(folder, ignore_errors=True)


def _publish(temp_paths: list[str], paths: list[str]) -> None:
    for done, (temp_path, path) in enumerate(zip(temp_paths, paths, strict=True)):
        try:
            os.replace(temp_path, path)
        except OSError as error:
            raise PartlyWritten(f"to_parquet has written only {done} of {len(paths)} files: {error}") from error


def _one_file(source: NumberedFiles | CsvFiles, path: str) -> NumberedFiles | CsvFiles:
    if isinstance(source, NumberedFiles):
        return NumberedFiles([path], source.paths.index(path))
    source = copy.copy(source)
    source.paths = [path]
    return source
