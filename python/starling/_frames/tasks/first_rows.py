"""Tasks that read only the first rows of a partition, for `head`.

Each gives Dask's own reader a short copy of the file. It calls Dask's unchanged task instead wherever the later rows
could change a value or a dtype, and after any exception.
"""

from __future__ import annotations

import contextlib
import copy
import io
import json
import sys
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from fsspec import AbstractFileSystem
from pandas.api.types import infer_dtype

from starling._dask_compat.parquet_reads import read_from
from starling._frames.dtypes import index_dtypes, is_numpy
from starling._protocol.portable_functions import PortableFunction

PREFIX_BYTES: Final = 2**18
"""Of CSV. Dask's sample has this size too."""
_BUFFER_BYTES: Final = 2**16


@PortableFunction
def read_csv_rows(
    read_block: Callable[..., pd.DataFrame],
    parse: Callable[..., pd.DataFrame],
    file: Any,
    whole_block: Callable[[], bytes],
    part: Any,
    columns: list[Any],
) -> pd.DataFrame:
    """`read_block` is Dask's function for the first block of the file, and `parse` a :func:`parse_first_rows`."""
    # A worker of an earlier release lacks this module.
    if file_copies := sys.modules.get("starling._dask_compat.file_copies"):
        file_copies.check_range(file, 0)
    with contextlib.suppress(Exception):
        with copy.copy(file) as stream:
            text = stream.read(PREFIX_BYTES)
        return read_block(text[: text.rindex(b"\n") + 1], part, columns=columns, reader=parse)
    return read_block(whole_block(), part, columns=columns)


@PortableFunction
def parse_first_rows(reader: Any, count: int, inferred: dict[Any, Any], text: Any, /, **options: Any) -> pd.DataFrame:
    """Raises unless the text has `count` rows, and they alone give these columns the dtypes of Dask's sample."""
    rows = reader(text, nrows=count, **options)
    if len(rows) != count or not isinstance(rows.index, pd.RangeIndex):
        raise ValueError("the first rows are irregular")
    for label, dtype in inferred.items():
        is_widened = rows[label].dtype == np.int64 and dtype == np.float64
        if rows[label].dtype != dtype and not is_widened:
            raise ValueError("the first rows have another dtype")
        if dtype == np.dtype(object) and infer_dtype(rows[label]) != "string":
            raise ValueError("later rows decide the types of these objects")
    if dates := [label for label, dtype in inferred.items() if dtype.kind == "M"]:
        # After a later value in another format, Dask parses each one anew, and may swap the day and the month.
        text.seek(0)
        spelled = reader(text, nrows=count, **options | {"dtype": "str", "parse_dates": False})
        for label in dates:
            pd.to_datetime(spelled[label], format="ISO8601")
    return rows


@PortableFunction
def read_parquet_rows(reader: Any, count: int, partition_names: list[str], part: Any) -> pd.DataFrame:
    """`reader` is Dask's function for a part, which has no filters."""
    with contextlib.suppress(Exception):
        path, groups, keys = part["piece"]
        with reader.fs.open(path, "rb") as stream:
            file = pq.ParquetFile(stream, buffer_size=_BUFFER_BYTES, pre_buffer=False)
            groups = list(range(file.num_row_groups) if groups in (None, [None]) else groups)
            table = _first_rows(file, groups, list(reader.columns), count)
        rows = read_from(_with_one_file(table), reader, {**part, "piece": (path, None, keys)})
        if len(rows) != count:
            raise ValueError("a copy without columns has no rows")
        _require_final_dtypes(rows.drop(columns=partition_names, errors="ignore"), table, file.metadata, groups)
        return rows
    return reader(part)


@PortableFunction
def _first_rows(file: pq.ParquetFile, groups: list[int], columns: list[str], count: int) -> pa.Table:
    batch = next(file.iter_batches(count, groups, columns, use_threads=False, use_pandas_metadata=True))
    if len(batch) < count:
        raise ValueError("the first row group is too short")
    metadata = dict(file.schema_arrow.metadata or {})
    if b"pandas" in metadata:
        # pyarrow restores a RangeIndex only if it has the length of the table.
        description = json.loads(metadata[b"pandas"])
        row_count = sum(file.metadata.row_group(number).num_rows for number in groups)
        for level in description["index_columns"]:
            if isinstance(level, dict) and len(range(level["start"], level["stop"], level["step"])) == row_count:
                level["stop"] = level["start"] + count * level["step"]
        metadata[b"pandas"] = json.dumps(description).encode()
    return pa.Table.from_batches([batch]).replace_schema_metadata(metadata)


@PortableFunction
def _with_one_file(table: pa.Table) -> AbstractFileSystem:
    """A file system that has this table at every path."""
    pq.write_table(table, file := io.BytesIO(), compression=None)
    if pq.read_schema(file) != table.schema:
        raise ValueError("the copy has other types")
    content = file.getvalue()

    class OneFile(AbstractFileSystem):  # type: ignore[misc]
        cachable = False

        def info(self, path: str, **_: Any) -> dict[str, Any]:
            return {"name": path, "type": "file", "size": len(content)}

        def open(self, *_: Any, **__: Any) -> io.BytesIO:
            return io.BytesIO(content)

    return OneFile()


@PortableFunction
def _require_final_dtypes(rows: pd.DataFrame, table: pa.Table, footer: pq.FileMetaData, groups: list[int]) -> None:
    """Raises if later rows could add categories, or have nulls that turn integers or booleans into another dtype."""
    if any(isinstance(dtype, pd.CategoricalDtype) for dtype in (*rows.dtypes, *index_dtypes(rows.index))):
        raise ValueError("later rows may have more categories")
    positions = {footer.schema.column(i).path: i for i in range(footer.num_columns)}
    for field in table.schema:
        if field.type.num_fields or pa.types.is_dictionary(field.type) or isinstance(field.type, pa.BaseExtensionType):
            raise ValueError("later rows may change how pandas converts this type")
        if field.name in rows.columns:
            may_change = is_numpy(dtype := rows[field.name].dtype) and dtype.kind in "iub"
        else:
            may_change = pa.types.is_integer(field.type) or pa.types.is_boolean(field.type)
        if may_change and field.nullable:
            for number in groups:
                statistics = footer.row_group(number).column(positions[field.name]).statistics
                if statistics is None or not statistics.has_null_count or statistics.null_count:
                    raise ValueError("later rows may have nulls")
