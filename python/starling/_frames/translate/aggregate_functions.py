"""Translates pandas' aggregate functions to SQL, with the dtypes that Dask's tasks give them."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import pandas as pd

from starling._frames.decline import require
from starling._frames.dtypes import FLOAT64, INT64, NUMBERS, Dtype, Kind, is_arrow, is_nullable_float, is_numpy
from starling._frames.translate.column import Column, Value, cast, cast_to, dtype_in_pandas, require_key
from starling._frames.translate.frame import Frame, SortKey

ROW_COUNT: Final = Column("count(*)", INT64, may_be_null=False)
SUMMABLE: Final = frozenset({*NUMBERS, Kind.UNSIGNED, Kind.BOOLEAN})

_FLOAT_FUNCTIONS: Final = {
    "sum": "sum",
    "mean": "avg",
    "median": "median",
    "std": "stddev",
    "var": "var",
    "population std": "stddev_pop",
    "population var": "var_pop",
}


class AggregationScope(enum.Enum):
    """How Dask's tasks aggregate."""

    COLUMN = enum.auto()
    """The tasks reduce each partition to a scalar, and then reduce these scalars."""
    PARTIAL_GROUPS = enum.auto()
    """The tasks group each partition, and combine the partial results."""
    WHOLE_GROUPS = enum.auto()
    """One call of pandas has all rows of a group."""


def aggregate(name: str, scope: AggregationScope, column: Column) -> Column:
    """An aggregate that does not depend on the order of the rows."""
    reason = f"{name} of {column.dtype}"
    if name in ("count", "size", "nunique"):
        return _count(name, scope, column)
    if name in ("any", "all"):
        require(column.kind is Kind.BOOLEAN and is_numpy(column.dtype), reason)
        text = f"(bool_or({column.sql}) IS TRUE)" if name == "any" else f"(bool_and({column.sql}) IS NOT FALSE)"
        return Column(text, column.dtype, may_be_null=False)
    if scope is AggregationScope.COLUMN and not is_numpy(column.dtype):
        require(column.kind in SUMMABLE, reason)
        column = _as_numpy(column)
    if name in ("min", "max"):
        require(column.kind is not Kind.CATEGORY, reason)
        return Column(
            f"{name}({column.without_nan})", column.dtype, column.may_be_missing or scope is AggregationScope.COLUMN
        )
    require(column.kind in SUMMABLE and name in _FLOAT_FUNCTIONS, reason)
    if name == "sum" and column.kind is not Kind.FLOAT:
        return _integer_sum(scope, column)
    return _float_aggregate(name, scope, column)


def _as_numpy(column: Column) -> Column:
    """The column in the dtype of its scalars. Those of Arrow are Python's numbers."""
    if is_arrow(column.dtype) and column.kind in (Kind.INTEGER, Kind.UNSIGNED):
        return cast(column, INT64)
    return replace(column, dtype=column.dtype.numpy_dtype)


def _count(name: str, scope: AggregationScope, column: Column) -> Column:
    # In a groupby, pandas returns nullable integer counts for some extension dtypes.
    dtype = INT64 if scope is AggregationScope.COLUMN or is_numpy(column.dtype) else _grouped_dtype(name, column)
    # Integers from Python may contain nulls despite their meta, so count the column and not `*`.
    counted = column.null_test_sql if name == "count" else "*"
    if name == "nunique":
        counted = f"DISTINCT {require_key(column).without_nan}"
    return Column(f"count({counted})", dtype, may_be_null=False)


def _grouped_dtype(name: str, column: Column) -> Dtype:
    return dtype_in_pandas(lambda series: series.groupby([0]).agg(name), column)


def _integer_sum(scope: AggregationScope, column: Column) -> Column:
    """Where pandas would wrap around, or widen 32 bits, the query fails and Python takes over."""
    wide = np.dtype("uint64") if column.kind is Kind.UNSIGNED else INT64
    total = Column(f"coalesce(sum({cast(column, wide).sql}), {cast_to('0', wide)})", wide, may_be_null=False)
    if scope is AggregationScope.COLUMN or (column.kind is Kind.BOOLEAN and is_numpy(column.dtype)):
        return total
    if may_widen_sum(column.dtype):
        return replace(total, dtype=wide if is_numpy(column.dtype) else pd.array(np.zeros(0, wide)).dtype)
    dtype = column.dtype if is_numpy(column.dtype) else _grouped_dtype("sum", column)
    require(dtype.itemsize >= 4, f"sum of {column.dtype} by group")
    return cast(total, dtype)


def may_widen_sum(dtype: Dtype) -> bool:
    """True for the integers whose sums by group :func:`aggregate` gives 64 bits. pandas keeps the narrow dtype if it
    holds the sums of all groups, which is for the caller to check."""
    return dtype.kind in "iu" and dtype.itemsize < 4 and not is_arrow(dtype)


def _float_aggregate(name: str, scope: AggregationScope, column: Column) -> Column:
    text = f"{_FLOAT_FUNCTIONS[name]}({cast(column, FLOAT64).without_nan})"
    is_wide_integer = column.kind is Kind.INTEGER and column.dtype.itemsize == 8
    if name == "mean" and is_wide_integer and scope is not AggregationScope.WHOLE_GROUPS:
        # Dask's partial sums of integers are exact, unlike pandas' mean. Doubles lose small terms if large ones cancel.
        # The engine names an aggregate without its casts, and refuses a name that the plain sum has too.
        total = f"sum(arrow_cast({column.sql}, 'Decimal128(20, 0)'))"
        text = f"(CAST({total} AS DOUBLE) / CAST(count({column.sql}) AS DOUBLE))"
    result = Column(f"coalesce({text}, 0)" if name == "sum" else text, FLOAT64, name != "sum", may_be_nan=True)
    if not is_numpy(column.dtype):
        require(column.kind is not Kind.BOOLEAN or name == "mean", f"{name} of {column.dtype}")
        dtype = _grouped_dtype(name.removeprefix("population "), column)
        require(is_nullable_float(dtype), f"{name} of {column.dtype}")
        return replace(result, dtype=dtype)
    # Dask divides sums by counts, which gives float64.
    keeps_width = column.kind is Kind.FLOAT and (scope is AggregationScope.WHOLE_GROUPS or name in ("sum", "median"))
    return cast(result, column.dtype) if keeps_width else result


def first_or_last(name: str, rows: Frame, column: Column) -> Column:
    """The `first` or `last` value of a group that is not missing."""
    present = f" FILTER (WHERE {column.without_nan} IS NOT NULL)" if column.may_be_missing else ""
    return Column(f"{name}_value({column.sql} {rows.order_clause()}){present}", column.dtype, column.may_be_missing)


def label_of_extreme(name: str, rows: Frame, label: Column, column: Column) -> Column:
    """`idxmin` or `idxmax`. Without any value pandas raises, and so the query fails (division by zero)."""
    require(column.kind in (*NUMBERS, Kind.UNSIGNED), f"{name} of {column.dtype}")
    require(not label.may_be_missing, f"{name} with labels that may be missing")
    order = replace(rows, order=(SortKey(column, name == "idxmin"), *rows.order)).order_clause()
    text = f"(CASE WHEN 1 / count({column.without_nan}) >= 0 THEN first_value({label.sql} {order}) END)"
    return Column(text, label.dtype, may_be_null=False)


def has_rounding_error(values: Sequence[Value]) -> bool:
    """True if the last digits of an aggregate depend on the order of the rows."""
    return any(isinstance(value, Column) and (value.may_be_nan or is_nullable_float(value.dtype)) for value in values)
