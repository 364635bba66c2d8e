"""`to_parquet` of steps that work row by row on files. A query makes each new file of one old file."""

from __future__ import annotations

import copy
import os
import shutil
import uuid
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
from dask.dataframe.io.parquet.arrow import ArrowDatasetEngine
from fsspec.implementations.local import LocalFileSystem

from starling._client.arrow_exchange import CsvFiles, receive_rows, start_write
from starling._frames.column import Column, known
from starling._frames.decline import Decline, require
from starling._frames.dtypes import Dtype, Kind, arrow_type, labels_of, plain_type, same_dtype
from starling._frames.expressions import Expr, options_of, walk
from starling._frames.translator import FileTable, Translator

if TYPE_CHECKING:
    from starling._client.session import Task
    from starling.client import Client

_COMPRESSIONS: Final = {"none": "uncompressed", "snappy": "snappy", "zstd": "zstd(1)", "gzip": "gzip(9)"}
"""With the levels that pyarrow takes."""
_OPTIONS: Final = {"compression", "custom_metadata", "schema", "index_cols"}
_QUERIES_PER_THREAD: Final = 2
"""The rows of a file wait in memory between their query and their writer."""


@dataclass(frozen=True)
class Write:
    expr: Expr
    sql: str
    table_name: str
    table: FileTable
    schema: pa.Schema
    compression: str
    folder: str
    names: list[str]
    """The new file for each file of the table."""


def plan_write(translate: Translator, expr: Expr) -> Write:
    """Declines unless the engine can write the same files as the tasks of this `ToParquet`."""
    options, meta = options_of(expr), expr.frame._meta
    extras = options["write_kwargs"]
    require(type(options["fs"]) is LocalFileSystem, "to_parquet into a store")
    compression = _COMPRESSIONS.get(str(extras["compression"]).lower(), "")
    is_plain = options["engine"] is ArrowDatasetEngine and extras.keys() <= _OPTIONS and compression
    has_more = options["partition_on"] or options["write_metadata_file"] or extras["custom_metadata"]
    require(is_plain and not has_more, "to_parquet with these options")

    frame, schema = translate(expr.frame), _file_schema(meta, extras["schema"], extras["index_cols"])
    origin = next(each for each in walk([expr]) if each._name == frame.origin)
    require(not origin.dependencies(), "to_parquet of rows from several files")
    columns = dict(zip(labels_of(meta), frame.columns, strict=True))
    outputs = [_output(known(columns[field.name]), meta.dtypes[field.name], field.type) for field in schema]
    select = f"SELECT {', '.join(f'{it} AS out{at}' for at, it in enumerate(outputs))} {frame.from_clause()}"
    shared, (statement,) = translate.steps.statements([select])
    scans = [name for name, count in statement.names.items() if name in translate.tables for _ in range(min(count, 2))]
    require(len(scans) == 1 and not shared, "to_parquet of rows from several files")
    table = translate.tables[scans[0]]
    if not (isinstance(table, FileTable) and table.is_file_by_file):
        raise Decline("to_parquet of partitions that are not whole files")
    name_of = options["name_function"] or "part.{}.parquet".format
    names = [name_of(options["offset"] + number) for number in range(len(table.paths))]
    require(all(type(name) is str and os.sep not in name for name in names), "to_parquet with these names")
    return Write(expr, statement.sql, scans[0], table, schema, compression, options["path"], names)


def _file_schema(meta: Any, schema: Any, index: list[str]) -> pa.Schema:
    """With the metadata by which pandas restores dtypes and index."""
    has_all = isinstance(schema, pa.Schema) and len(schema) and sorted(schema.names) == sorted(labels_of(meta))
    require(has_all and all(field.nullable for field in schema), "to_parquet with this schema")
    try:
        return pa.Table.from_pandas(meta.set_index(index) if index else meta, schema, bool(index)).schema
    except (pa.ArrowException, KeyError, ValueError):
        raise Decline("to_parquet with this schema") from None


def _output(column: Column, dtype: Dtype, wanted: pa.DataType) -> str:
    is_plain = column.kind is not Kind.CATEGORY and plain_type(wanted) == arrow_type(column.dtype) != pa.timestamp("s")
    require(is_plain and same_dtype(column.dtype, dtype), f"writing {column.dtype} as {wanted}")
    # A cast would take times without a zone for local ones.
    return f"arrow_cast({column.sql}, 'Int64')" if column.kind is Kind.TIMESTAMP else column.without_nan


def run_write(client: Client, write: Write) -> None:
    """The files get their names once all are complete. So Python's tasks can take over after a failure."""
    folder = os.path.join(write.folder, f".starling-{uuid.uuid4().hex}")
    drafts = [os.path.join(folder, str(number)) for number in range(len(write.names))]
    running: deque[Task] = deque()
    os.mkdir(folder)
    try:
        for path, draft in zip(write.table.paths, drafts, strict=True):
            while running and len(running) >= _QUERIES_PER_THREAD * sum(client.nthreads().values()):
                receive_rows(running.popleft())
            tables = {write.table_name: _one_file(write.table.source, path)}
            running.append(start_write(client, write.sql, tables, draft, write.schema, write.compression))
        while running:
            receive_rows(running.popleft())
        for draft, name in zip(drafts, write.names, strict=True):
            os.replace(draft, os.path.join(write.folder, name))
    finally:
        running.clear()
        shutil.rmtree(folder, ignore_errors=True)


def _one_file(source: list[str] | CsvFiles, path: str) -> list[str] | CsvFiles:
    if not isinstance(source, CsvFiles):
        return [path]
    source = copy.copy(source)
    source.paths = [path]
    return source
