"""The tasks of `python_steps`, which append columns to Arrow partitions."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa

from starling._frames import convert
from starling._protocol.portable_functions import PortableFunction
from starling._sql.arrow_exchange import as_partition

_SAMPLE_ROWS: Final = 10_000
_DISTINCT_SHARE_MAX: Final = 0.97
"""If more of a sample's values are distinct, finding all distinct values would save less than it costs."""


@PortableFunction
def append_columns(compute: Callable[[pa.Table], tuple[pa.Table, list[Any]]], table: pa.Table) -> object:
    """Makes a partition of the result of :func:`compute_columns`, with the dtypes in its metadata."""
    table, dtypes = compute(table)
    return as_partition(table.replace_schema_metadata({"dtypes": pickle.dumps(dtypes).hex()}))


@PortableFunction
def compute_columns(
    steps: Sequence[tuple[str, Callable[..., Any], Sequence[str], bool]],
    shapes: Mapping[str, convert.Shape],
    order: Sequence[str],
    passed: Sequence[str],
    added: Sequence[str],
    table: pa.Table,
) -> tuple[pa.Table, list[Any]]:
    """Runs the steps, each a tuple of name, function, operands, and whether the distinct values suffice.

    Returns the columns `passed` and `added`, and the dtypes of the latter.
    """
    # pyarrow cannot sort views, and takes their nulls for empty strings in a dictionary.
    fields = [field.with_type(pa.large_string()) if field.type == pa.string_view() else field for field in table.schema]
    table = _in_order(table.cast(pa.schema(fields)), order)
    all_rows: dict[str, Any] = {}
    distinct: dict[str, tuple[Any, Any]] = {}

    def rows_of(name: str) -> Any:
        if name not in all_rows and name in shapes:
            all_rows[name] = convert.to_pandas(table.select([name]), shapes[name])
        elif name not in all_rows:
            values, codes = distinct[name]
            all_rows[name] = values.take(codes.to_numpy()).reset_index(drop=True)
        return all_rows[name]

    for name, function, operands, takes_distinct in steps:
        first = operands[0]
        if takes_distinct and first in shapes and first not in distinct and _has_repeated_values(table[first]):
            # The values are in the order of their first appearance, from which `to_datetime` infers a format.
            encoded = table[first].combine_chunks().dictionary_encode(null_encoding="encode")
            distinct[first] = convert.to_pandas(pa.table({first: encoded.dictionary}), shapes[first]), encoded.indices
        if takes_distinct and first in distinct:
            distinct[name] = function(distinct[first][0]), distinct[first][1]
        else:
            all_rows[name] = function(*map(rows_of, operands))

    columns, dtypes = {name: table[name] for name in passed}, []
    for name in added:
        values, codes = distinct.get(name) or (all_rows[name], None)
        dtypes.append(values.dtype if isinstance(values, pd.Series) else np.dtype(object))
        array = _to_arrow(values, dtypes[-1])
        columns[name] = array if codes is None else array.take(codes)
    return pa.table(columns), dtypes


@PortableFunction
def _in_order(table: pa.Table, keys: Sequence[str]) -> pa.Table:
    if len(keys) == 1 and pa.types.is_integer(table[keys[0]].type):
        positions = table[keys[0]].to_numpy()
        if (positions[1:] >= positions[:-1]).all():
            return table
    return table.sort_by([(key, "ascending") for key in keys]) if keys else table


@PortableFunction
def _has_repeated_values(column: pa.ChunkedArray) -> bool:
    if pa.types.is_floating(column.type) or not len(column):
        # Equal floats may differ in their sign.
        return False
    sample = column.slice(0, _SAMPLE_ROWS)
    return len(sample.unique()) <= _DISTINCT_SHARE_MAX * len(sample)


@PortableFunction
def _to_arrow(values: Any, dtype: Any) -> Any:
    """Nulls if the engine cannot hold the dtype. The client then plans again."""
    if isinstance(dtype, np.dtype):
        return pa.array(values.to_numpy()) if dtype.kind in "biufM" else pa.nulls(len(values))
    if isinstance(dtype, pd.DatetimeTZDtype):
        return pa.array(values.array).cast(pa.timestamp(dtype.unit))
    is_supported = isinstance(dtype, (pd.StringDtype, pd.ArrowDtype)) or hasattr(dtype, "numpy_dtype")
    return pa.array(values.array) if is_supported else pa.nulls(len(values))


@PortableFunction
def describe_columns(table: pa.Table) -> tuple[int, list[Any]]:
    """The number of rows in a result of :func:`append_columns`, and the dtypes of the new columns."""
    return len(table), pickle.loads(bytes.fromhex(table.schema.metadata[b"dtypes"].decode()))


@PortableFunction
def cast_columns(types: Mapping[str, pa.DataType], table: pa.Table) -> object:
    columns = {name: table[name] for name in table.column_names}
    for name, arrow_type in types.items():
        is_missing = columns[name].null_count == len(table)
        columns[name] = pa.nulls(len(table), arrow_type) if is_missing else columns[name].cast(arrow_type)
    return as_partition(pa.table(columns))


@PortableFunction
def call_with_operands(
    function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any], slots: Sequence[int], *operands: Any
) -> Any:
    """Calls the function with the operands at these positions of `args`."""
    filled = dict(zip(slots, operands, strict=True))
    return function(*(filled.get(i, item) for i, item in enumerate(args)), **kwargs)


@PortableFunction
def call_on_column(function: Callable[..., Any], label: Any, *operands: Any) -> Any:
    """Applies an elementwise method of frames to one of their columns."""
    return function(*(operand.to_frame(label) for operand in operands)).iloc[:, 0]


@PortableFunction
def call_on_frame(function: Callable[..., Any], labels: pd.Index, index_names: Sequence[Any], *operands: Any) -> Any:
    """The operands are the frame's columns, and then the levels of its index that have `index_names`."""
    frame = pd.DataFrame(dict(enumerate(operands[: len(labels)]))).set_axis(labels, axis=1)
    if levels := operands[len(labels) :]:
        is_flat = len(levels) == 1
        index = pd.Index(levels[0]) if is_flat else pd.MultiIndex.from_arrays(levels)
        frame.index = index.set_names(index_names)
    return function(frame).reset_index(drop=True)


@PortableFunction
def column_at(position: int, frame: Any) -> Any:
    return frame.iloc[:, position]
