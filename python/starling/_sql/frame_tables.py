"""Converts pandas, Polars, Arrow and Dask data frames to tables for `Client.sql`, and its results to Dask
DataFrames."""

from __future__ import annotations

import sys
import uuid
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from starling._protocol import serialization
from starling._protocol.partitions import as_partition, without_views
from starling._sql.arrow_exchange import Partitions, StoredRows, fetch_rows
from starling._sql.large_integers import is_large, is_wide_integer, nullable_dtype, to_exact_pandas
from starling.future import Future

if TYPE_CHECKING:
    import dask.dataframe
    import pandas
    import pyarrow

    from starling.client import Client

_SCATTERED_BYTES: Final = 16 << 20
"""The target partition size when scattering a local data frame."""


def is_frame(value: object) -> bool:
    """True for a data frame, but not for a series, which may hold paths."""
    kind = type(value)
    if hasattr(kind, "__arrow_c_stream__") and (hasattr(kind, "columns") or hasattr(kind, "schema")):
        return True
    return _is_frame_of("pandas", value) or _is_frame_of("dask.dataframe", value)


def _is_frame_of(module: str, value: object) -> bool:
    return isinstance(value, getattr(sys.modules.get(module), "DataFrame", ()))


def frame_to_table(client: Client, name: str, frame: Any) -> Partitions:
    """Scatters a local data frame, or starts computing a Dask DataFrame. Does not wait."""
    import pyarrow

    if _is_frame_of("dask.dataframe", frame):
        return _compute_partitions(client, name, frame)
    if _is_frame_of("pandas", frame):
        table = _pandas_to_arrow(name, frame)
    else:
        table = frame.to_arrow() if _is_frame_of("polars", frame) else pyarrow.table(frame)
    rows = scatter_table(client, table)
    return Partitions(rows, rows.schema)


def scatter_table(client: Client, table: pyarrow.Table) -> StoredRows:
    """Puts a table on the workers, in at least one partition."""
    table, name = without_views(table), f"table-{uuid.uuid4().hex}"
    rows = table.num_rows // (table.nbytes // _SCATTERED_BYTES + 1) + 1
    partitions = StoredRows([], table.schema)
    for index, start in enumerate(range(0, table.num_rows or 1, rows)):
        pieces = serialization.dumps(as_partition(table.slice(start, min(rows, table.num_rows - start))))
        partitions.append(Future(client._session.scatter((name, index), pieces), client))
    return partitions


def _pandas_to_arrow(name: str, frame: pandas.DataFrame) -> pyarrow.Table:
    """Converts the named index levels and the columns to Arrow. A column shadows a level of the same name."""
    import pyarrow

    index, columns = frame.index, {}
    levels = [label for label in index.names if label is not None and label not in frame.columns]
    for label, values in [*((level, index.get_level_values(level)) for level in levels), *frame.items()]:
        if str(label) in columns:
            raise ValueError(f"table {name} has several columns {str(label)!r}: rename them")
        try:
            column = pyarrow.array(values, from_pandas=True)
        except (pyarrow.ArrowException, OverflowError, TypeError) as error:
            raise TypeError(
                f"column {label!r} of table {name} has no type in SQL: convert or drop it ({error})"
            ) from None
        # Partitions need not agree on their categories.
        columns[str(label)] = (
            column.cast(column.type.value_type) if pyarrow.types.is_dictionary(column.type) else column
        )
    if not columns:
        raise ValueError(f"table {name} has no columns: add a column, or name its index")
    return without_views(pyarrow.table(columns))


def _compute_partitions(client: Client, name: str, frame: dask.dataframe.DataFrame) -> Partitions:
    import pyarrow

    # An empty object column has no inferable type.
    fields = _pandas_to_arrow(name, frame._meta).schema
    schema = pyarrow.schema(it.with_type(pyarrow.large_string()) if it.type == pyarrow.null() else it for it in fields)
    converted = frame.map_partitions(_to_partition, name, schema, meta=frame._meta, enforce_metadata=False).optimize()
    futures = client.get(converted.expr, converted.__dask_keys__(), sync=False, asynchronous=False)
    return Partitions(futures, schema, release=True)


def _to_partition(frame: pandas.DataFrame, name: str, schema: pyarrow.Schema) -> object:
    """Runs on a worker: converts a partition to the types of its DataFrame's `meta`."""
    import pyarrow

    if not len(frame):
        return as_partition(schema.empty_table())
    table = _pandas_to_arrow(name, frame)
    # An index may have a name that `meta` lacks.
    if not set(map(str, frame.columns)) <= set(schema.names) <= set(table.column_names):
        raise ValueError(
            f"a partition of table {name} has the columns {table.column_names}, but its meta has {schema.names}: "
            "correct the meta"
        )
    return as_partition(pyarrow.table([_conform_column(name, table[it.name], it) for it in schema], schema=schema))


def _conform_column(name: str, column: pyarrow.ChunkedArray, field: pyarrow.Field) -> Any:
    """Casts a column to the field's type if that is lossless, as for integers that became floats because of nulls."""
    import pyarrow

    if column.type == field.type:
        return column
    if column.null_count == len(column):
        return pyarrow.nulls(len(column), field.type)
    reason = ""
    if _type_family(column.type) == _type_family(field.type):
        try:
            return column.cast(field.type)
        except pyarrow.ArrowException as error:
            reason = f" ({error})"
    raise TypeError(
        f"column {field.name!r} of table {name} is {column.type} in a partition, but {field.type} by its meta{reason}: "
        "correct the meta, or convert the column with astype; objects other than strings need a pandas.ArrowDtype"
    )


def _type_family(kind: pyarrow.DataType) -> object:
    """A key that is equal for types between which Arrow's casts are either exact or fail."""
    from pyarrow import types

    if types.is_integer(kind) or types.is_float64(kind):
        return "number"
    if types.is_string(kind) or types.is_large_string(kind):
        return "string"
    if types.is_timestamp(kind):
        return "timestamp", kind.tz
    return "duration" if types.is_duration(kind) else str(kind)


def partitions_to_dask(client: Client, rows: StoredRows, options: Mapping[str, Any]) -> dask.dataframe.DataFrame:
    """Builds a Dask DataFrame whose partitions all have the dtypes that `to_pandas` would give the whole table."""
    import dask
    import dask.dataframe
    import pyarrow
    from dask.dataframe.utils import clear_known_categories

    schema = rows.schema.remove_metadata()
    widened = {}
    for name in _columns_widened_by_nulls(client, rows):
        widened[name] = (
            pyarrow.table({name: pyarrow.nulls(1, schema.field(name).type)}).to_pandas(**options)[name].dtype
        )
    rounded = [name for name, dtype in widened.items() if dtype == "float64"]
    for name in _columns_with_large_integers(client, rows, rounded):
        widened[name] = nullable_dtype(schema.field(name).type)
    meta = clear_known_categories(_to_pandas(schema.empty_table(), widened, options))
    partitions = [dask.delayed(_to_pandas)(future, widened, options) for future in rows]
    # Dask would convert dates, decimals and lists to strings.
    with dask.config.set({"dataframe.convert-string": False}):
        return dask.dataframe.from_delayed(partitions, meta, verify_meta=False)


def _columns_widened_by_nulls(client: Client, rows: StoredRows) -> set[str]:
    """The integer and boolean columns with a NULL in any partition."""
    from pyarrow import types

    names = {it.name for it in rows.schema if it.nullable and (types.is_integer(it.type) or types.is_boolean(it.type))}
    if rows.null_columns is not None:
        return names & rows.null_columns
    # After these results, a source that changes fails the partitions.
    found = client.gather(client.map(_columns_with_nulls, rows), asynchronous=False) if names else []
    return names & set().union(*found)


def _columns_with_large_integers(client: Client, rows: StoredRows, names: list[str]) -> list[str]:
    """Returns the named columns that have an integer, in any partition, which a float may not represent."""
    wide = [name for name in names if is_wide_integer(rows.schema.field(name).type)]
    if not wide:
        return []
    bounds = []
    for index, name in enumerate(wide):
        quoted = '"' + name.replace('"', '""') + '"'
        bounds.append(f"min({quoted}) AS min{index}, max({quoted}) AS max{index}")
    sql = f"SELECT {', '.join(bounds)} FROM result"
    (found,) = fetch_rows(client, sql, {"result": Partitions(rows, rows.schema)}).to_pylist()
    return [name for index, name in enumerate(wide) if is_large(found[f"min{index}"]) or is_large(found[f"max{index}"])]


def _columns_with_nulls(table: pyarrow.Table) -> list[str]:
    return [name for name, column in zip(table.column_names, table.columns, strict=True) if column.null_count]


def _to_pandas(table: pyarrow.Table, widened: Mapping[str, Any], options: Mapping[str, Any]) -> pandas.DataFrame:
    frame = to_exact_pandas(without_views(table.replace_schema_metadata()), options)
    return frame.astype(widened) if widened else frame
