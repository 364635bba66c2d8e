"""Tasks that read only the first rows of a partition, for `head`.

Each gives Dask's own reader a short copy of the file. It calls Dask's unchanged task instead wherever the later rows
could change a value or a dtype. A function that returns None has declined in this way.
"""

from __future__ import annotations

import copy
import io
import json
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from fsspec import AbstractFileSystem
from pandas.api.types import infer_dtype

from starling._dask_compat import file_copies
from starling._dask_compat.parquet_reads import read_from
from starling._frames.dtypes import index_dtypes, is_numpy
from starling._frames.tasks.fast_paths import run_fast_path
from starling._protocol.portable_functions import PortableFunction

PREFIX_BYTES: Final = 2**18
"""Of CSV. Dask's sample has this size too."""
_BUFFER_BYTES: Final = 2**16


@PortableFunction
def read_csv_rows(
    read_block: Callable[..., pd.DataFrame],
    parse: Callable[..., pd.DataFrame | None],
    file: Any,
    whole_block: Callable[[], bytes],
    part: Any,
    columns: list[Any],
) -> pd.DataFrame:
    """`read_block` is Dask's function for the first block of the file, and `parse` a :func:`parse_first_rows`."""
    file_copies.check_range(file, 0)
    return run_fast_path(
        "the short read of CSV for head",
        lambda: _read_csv_prefix(read_block, parse, file, part, columns),
        lambda: read_block(whole_block(), part, columns=columns),
    )


@PortableFunction
def _read_csv_prefix(
    read_block: Callable[..., pd.DataFrame],
    parse: Callable[..., pd.DataFrame | None],
    file: Any,
    part: Any,
    columns: list[Any],
) -> pd.DataFrame | None:
    """Gives Dask's function the complete lines among the first bytes of the file."""
    try:
        with copy.copy(file) as stream:
            prefix = stream.read(PREFIX_BYTES)
    except OSError:
        # The fault is the store's. If it lasts, Dask's own read raises it.
        return None
    complete_lines = prefix[: prefix.rfind(b"\n") + 1]
    if not complete_lines:
        return None

    class Declined(Exception):
        """Carries the parser's decline through Dask's function. It is local, since older workers lack our classes."""

    def parse_or_decline(text: Any, /, **options: Any) -> pd.DataFrame:
        rows = parse(text, **options)
        if rows is None:
            raise Declined
        return rows

    try:
        return read_block(complete_lines, part, columns=columns, reader=parse_or_decline)
    except Declined:
        return None


@PortableFunction
def parse_first_rows(
    reader: Any, count: int, inferred: dict[Any, Any], text: Any, /, **options: Any
) -> pd.DataFrame | None:
    """Declines unless the text has `count` rows, and they alone give the `inferred` dtypes of Dask's sample."""
    try:
        rows = reader(text, nrows=count, **options)
    except (pd.errors.EmptyDataError, pd.errors.ParserError):
        # The prefix may end before the header, or within a quoted field.
        return None
    if len(rows) != count or not isinstance(rows.index, pd.RangeIndex):
        return None
    for label, dtype in inferred.items():
        # The sample has the header of the first file, and this may be another one.
        if label not in rows.columns:
            return None
        is_widened = rows[label].dtype == np.int64 and dtype == np.float64
        if rows[label].dtype != dtype and not is_widened:
            return None
        # Later rows decide the types of any other objects.
        if dtype == np.dtype(object) and infer_dtype(rows[label]) != "string":
            return None
    if dates := [label for label, dtype in inferred.items() if dtype.kind == "M"]:
        # After a later value in another format, Dask parses each one anew, and may swap the day and the month.
        text.seek(0)
        spelled = reader(text, nrows=count, **options | {"dtype": "str", "parse_dates": False})
        if not all(_has_iso_dates(spelled, label) for label in dates):
            return None
    return rows


@PortableFunction
def _has_iso_dates(spelled: pd.DataFrame, label: Any) -> bool:
    """True if this column of strings has only dates in ISO 8601."""
    # pandas 2 can combine several columns of the file into one column of dates.
    if label not in spelled.columns:
        return False
    try:
        pd.to_datetime(spelled[label], format="ISO8601")
    except ValueError:
        return False
    return True


@PortableFunction
def read_parquet_rows(reader: Any, count: int, partition_names: list[str], part: Any) -> pd.DataFrame:
    """`reader` is Dask's function for a part, which has no filters."""
    return run_fast_path(
        "the short read of Parquet for head",
        lambda: _read_first_batch(reader, count, partition_names, part),
        lambda: reader(part),
    )


@PortableFunction
def _read_first_batch(reader: Any, count: int, partition_names: list[str], part: Any) -> pd.DataFrame | None:
    """Gives Dask's function a file in memory that has only the first rows of the part."""
    path, groups, keys = part["piece"]
    with reader.fs.open(path, "rb") as stream:
        file = pq.ParquetFile(stream, buffer_size=_BUFFER_BYTES, pre_buffer=False)
        groups = list(range(file.num_row_groups) if groups in (None, [None]) else groups)
        table = _first_rows(file, groups, list(reader.columns), count)
    if table is None or not _has_simple_types(table.schema):
        return None
    # The copy lacks a column that only the option `index` names, and pandas' metadata does not.
    omitted_columns = set(file.schema_arrow.names) - set(table.column_names)
    if omitted_columns.intersection(reader.index or ()):
        return None
    filesystem = _with_one_file(table)
    if filesystem is None:
        return None
    rows = read_from(filesystem, reader, {**part, "piece": (path, None, keys)})
    # A copy without columns has no rows.
    if len(rows) != count:
        return None
    stored_rows = rows.drop(columns=partition_names, errors="ignore")
    return rows if _has_final_dtypes(stored_rows, table, file.metadata, groups) else None


@PortableFunction
def _first_rows(file: pq.ParquetFile, groups: list[int], columns: list[str], count: int) -> pa.Table | None:
    """Declines unless the first batch of these row groups has `count` rows."""
    if not groups:
        return None
    batch = next(file.iter_batches(count, groups, columns, use_threads=False, use_pandas_metadata=True), None)
    if batch is None or len(batch) < count:
        return None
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
def _has_simple_types(schema: pa.Schema) -> bool:
    """False for nested, dictionary and extension types. Later rows may change how pandas converts those."""
    for field in schema:
        if field.type.num_fields or pa.types.is_dictionary(field.type) or isinstance(field.type, pa.BaseExtensionType):
            return False
    return True


@PortableFunction
def _with_one_file(table: pa.Table) -> AbstractFileSystem | None:
    """A file system that has this table at every path. Declines if the copy would have other types."""
    pq.write_table(table, file := io.BytesIO(), compression=None)
    if pq.read_schema(file) != table.schema:
        return None
    content = file.getvalue()

    class OneFile(AbstractFileSystem):  # type: ignore[misc]
        cachable = False

        def info(self, path: str, **_: Any) -> dict[str, Any]:
            return {"name": path, "type": "file", "size": len(content)}

        def open(self, *_: Any, **__: Any) -> io.BytesIO:
            return io.BytesIO(content)

    return OneFile()


@PortableFunction
def _has_final_dtypes(rows: pd.DataFrame, table: pa.Table, footer: pq.FileMetaData, groups: list[int]) -> bool:
    """False if later rows could add categories, or have nulls that turn integers or booleans into another dtype."""
    if any(isinstance(dtype, pd.CategoricalDtype) for dtype in (*rows.dtypes, *index_dtypes(rows.index))):
        return False
    positions = {footer.schema.column(i).path: i for i in range(footer.num_columns)}
    for field in table.schema:
        if field.name in rows.columns:
            may_change = is_numpy(dtype := rows[field.name].dtype) and dtype.kind in "iub"
        else:
            may_change = pa.types.is_integer(field.type) or pa.types.is_boolean(field.type)
        if may_change and field.nullable:
            for number in groups:
                statistics = footer.row_group(number).column(positions[field.name]).statistics
                if statistics is None or not statistics.has_null_count or statistics.null_count:
                    return False
    return True
