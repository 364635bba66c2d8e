"""Converts partitions between pandas and Arrow. This runs on the workers, and for results in the client."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa

from starling._frames.dtypes import INT64, Dtype, arrow_type, can_hold_missing, is_numpy, same_dtype
from starling._protocol.portable_functions import PortableFunction
from starling._sql.arrow_exchange import as_partition

ROW_BITS: Final = 36
"""A row's position is an integer: its partition number in the high bits, and its row number in this many low bits."""
UNBOXED: Final = 0.0
"""The `meta` of a scalar that is any of Python's numbers. Workers of earlier releases give NumPy's for it."""


class MetaMismatch(Exception):
    """A partition does not match Dask's `meta`. Tasks tolerate that, but a query is planned from those types."""


class Field(NamedTuple):
    """A column of a pandas partition that is passed to the engine."""

    name: str
    source: Literal["column", "index", "position"]
    key: Any
    """The column's label, or for an index level `(level number, all level names)`."""
    dtype: Dtype


def schema_of(fields: Sequence[Field]) -> pa.Schema:
    return pa.schema([(field.name, arrow_type(field.dtype)) for field in fields])


@PortableFunction
def frame_to_arrow(partition: Any, number: int, fields: Sequence[Field], columns: Sequence[Any]) -> object:
    """:func:`to_arrow` for a frame whose `meta` has these columns."""
    if type(partition) is pd.DataFrame and len(partition) and len(partition.columns) != len(columns):
        raise MetaMismatch(f"the columns are {list(partition.columns)} in partition {number}, but {columns} in meta")
    return to_arrow(partition, number, fields, 2)


def to_arrow(partition: Any, number: int, fields: Sequence[Field], ndim: int) -> object:
    """Converts a partition to a task output that queries can read. Protocol 10 clients and stored tasks rely on this
    signature."""
    if type(partition) is not (pd.DataFrame if ndim == 2 else pd.Series):
        raise MetaMismatch(f"partition {number} is a {type(partition).__name__}, which contradicts its meta")
    return as_partition(pa.table([_array(partition, number, field) for field in fields], schema=schema_of(fields)))


def _array(partition: Any, number: int, field: Field) -> Any:
    if field.source == "position":
        return pa.array(np.arange(len(partition)) + (number << ROW_BITS))
    if field.source == "index":
        level, names = field.key
        if list(partition.index.names) != names:
            raise MetaMismatch(f"the index is {partition.index.names} in partition {number}, but {names} in meta")
        # pandas takes a number for the name of a level, if there is one.
        values = partition.index.set_names([None] * len(names)).get_level_values(level)
    else:
        values = partition.get(field.key) if partition.ndim == 2 else partition
    actual_dtype = getattr(values, "dtype", "missing")
    if not same_dtype(actual_dtype, field.dtype):
        raise MetaMismatch(
            f"{field.source} {field.key!r} is {actual_dtype} in partition {number}, but {field.dtype} in meta"
        )
    if isinstance(field.dtype, pd.CategoricalDtype):
        return pa.array(values.array.codes, pa.int64(), mask=values.array.codes < 0)
    return pa.array(values.to_numpy() if is_numpy(actual_dtype) else values.array).cast(arrow_type(field.dtype))


@dataclass(frozen=True)
class Shape:
    """Describes how to convert a query's result to pandas. Its columns are the values, the index levels, and hidden
    columns."""

    meta: Any
    """Dask's `meta` of the result, which provides the names. For the query of `categorize`, a tuple of them."""
    dtypes: list[Dtype]
    index_dtypes: list[Dtype]
    row_labels: pd.Index | None = None
    """For the reduction of a frame, whose only row becomes a series."""
    sort_by: Sequence[tuple[str, str]] = ()
    """The sort to apply during conversion, if the query did not sort the rows."""
    has_group_keys: bool = False
    """True if the index may come from a grouping."""
    frequency: Any = None
    """The `freq` of an index of times, unless rows are missing from it."""


def to_pandas(table: pa.Table, shape: Shape) -> Any:
    meta, count = shape.meta, len(shape.dtypes)
    if type(meta) is tuple:
        return dict(zip(meta, map(_present_values, meta, table.columns, shape.dtypes), strict=True)), None
    if isinstance(meta, pd.Index):
        return to_pandas(table, replace(shape, meta=pd.DataFrame(index=meta))).index
    if shape.sort_by:
        table = _sort(table, shape.sort_by)
    arrays = [_values(table.column(i), dtype) for i, dtype in enumerate([*shape.dtypes, *shape.index_dtypes])]
    if shape.row_labels is not None:
        return pd.Series(np.concatenate(arrays), shape.row_labels, name=meta.name)
    if type(meta) is type(UNBOXED):
        return pd.Series(arrays[0]).item()
    if not isinstance(meta, (pd.DataFrame, pd.Series)):
        value = pd.Series(arrays[0]).iloc[0]
        return int(value) if type(meta) is int else value
    if len(levels := arrays[count:]) > 1:
        index = (_group_index if shape.has_group_keys else pd.MultiIndex.from_arrays)(levels, names=meta.index.names)
    else:
        # A query omits default labels. Clients of protocol 10 also omit those that the program cannot observe.
        is_range = not levels or _is_range(levels[0], meta)
        index = pd.Index(range(len(table)) if is_range else levels[0], name=meta.index.name, copy=False)
        if shape.frequency:
            with contextlib.suppress(ValueError):
                index.freq = shape.frequency
    if meta.ndim == 1:
        return pd.Series(arrays[0], index, name=meta.name, copy=False)
    return pd.DataFrame(dict(enumerate(arrays[:count])), index).set_axis(meta.columns, axis=1)


def _present_values(name: Any, column: pa.ChunkedArray, dtype: Dtype) -> pd.Series:
    return pd.Series(_values(column.cast(arrow_type(dtype)).drop_null(), dtype), name=name)


def _is_range(labels: Any, meta: Any) -> bool:
    return (
        isinstance(meta.index, pd.RangeIndex)
        and labels.dtype == INT64
        and np.array_equal(labels, np.arange(len(labels)))
    )


def _group_index(keys: Sequence[Any], names: Sequence[Any]) -> pd.MultiIndex:
    """Builds a `MultiIndex` as `groupby` does: a missing key is a value of its level, and not the code -1, so the two
    do not align."""
    index = pd.MultiIndex.from_arrays(keys, names=names)
    levels, codes = list(index.levels), list(index.codes)
    for i, values in enumerate(keys):
        if (codes[i] < 0).any():
            codes[i], levels[i] = pd.factorize(pd.Index(values), sort=True, use_na_sentinel=False)
    return pd.MultiIndex(levels, codes, names=names, verify_integrity=False)


def _sort(table: pa.Table, keys: Sequence[tuple[str, str]]) -> pa.Table:
    # pyarrow cannot sort views.
    fields = [field.with_type(pa.large_string()) if field.type == pa.string_view() else field for field in table.schema]
    return table.cast(pa.schema(fields)).sort_by(list(keys))


def _values(column: pa.ChunkedArray, dtype: Dtype) -> Any:
    column = column.cast(arrow_type(dtype))
    if isinstance(dtype, pd.CategoricalDtype):
        return pd.Categorical.from_codes(column.fill_null(-1).to_numpy(), dtype=dtype)
    if not is_numpy(dtype):
        return dtype.__from_arrow__(column).copy()
    if column.null_count and not can_hold_missing(dtype):
        column = column.cast(pa.float64())
    # Arrow's memory is read-only, and programs write to their results.
    return np.require(column.to_numpy(), requirements="W")
