"""An SQL expression with the dtype that it has in pandas."""

from __future__ import annotations

import datetime
import functools
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np
import pandas as pd

from starling._frames.checks import pandas_quirks
from starling._frames.decline import (
    UNKNOWN_CATEGORIES,
    Code,
    Decline,
    Reason,
    UnsupportedColumn,
    require,
    unsupported_dtype,
)
from starling._frames.dtypes import (
    BOOL,
    FLOAT64,
    INT64,
    Dtype,
    Kind,
    arrow_type,
    can_hold_missing,
    has_unknown_categories,
    is_arrow,
    is_nullable_float,
    kind_of,
    same_dtype,
)
from starling._frames.translate import sql

_SQL_LENGTH_MAX: Final = 200_000
"""Subexpressions are inlined, so a loop such as `x = x * x` doubles the SQL text in each iteration."""
_UNITS: Final = {"s": "Second", "ms": "Millisecond", "us": "Microsecond", "ns": "Nanosecond"}
_SQL_TYPES: Final = {
    "bool": "BOOLEAN",
    "int8": "TINYINT",
    "int16": "SMALLINT",
    "int32": "INT",
    "int64": "BIGINT",
    "uint8": "TINYINT UNSIGNED",
    "uint16": "SMALLINT UNSIGNED",
    "uint32": "INT UNSIGNED",
    "uint64": "BIGINT UNSIGNED",
    "float": "REAL",
    "double": "DOUBLE",
}


@dataclass(frozen=True, eq=False)
class Column:
    """An SQL expression and its pandas dtype. A missing value is NULL, or for NumPy's floats also NaN."""

    sql: str
    dtype: Dtype
    may_be_null: bool = True
    may_be_nan: bool = False
    predicate: str | None = None
    """A simpler form of a boolean for `WHERE`, where NULL counts as false."""
    null_indicator: str | None = None
    """A cheaper expression that is NULL exactly where this one is missing."""
    is_scalar: bool = False
    constant: Any = None
    """The Python value of a literal."""
    is_unboxed: bool = False
    """True for a computed scalar that is a Python number in Dask's tasks, and so has no width of its own."""

    def __post_init__(self) -> None:
        require(len(self.sql) <= _SQL_LENGTH_MAX, "an expression of this length")
        if self.may_be_nan and is_nullable_float(self.dtype):
            require(
                not pandas_quirks.KEEPS_NAN_IN_NULLABLE_FLOATS,
                Reason("NaN in nullable floats before pandas 3", Code.OLD_PANDAS),
            )
            vars(self).update(sql=self.without_nan, may_be_null=True, may_be_nan=False)

    @functools.cached_property
    def kind(self) -> Kind | None:
        return kind_of(self.dtype)

    @property
    def may_be_missing(self) -> bool:
        return self.may_be_null or self.may_be_nan

    @property
    def has_fixed_dtype(self) -> bool:
        """False if the dtype depends on the data: the minimum of integers is a float if there are no rows."""
        return not self.may_be_null or can_hold_missing(self.dtype)

    @property
    def is_python_number(self) -> bool:
        return self.is_unboxed or type(self.constant) in (bool, int, float)

    @property
    def without_nan(self) -> str:
        """The value, with NULL for NaN. The engine sorts, groups and compares NaN as a number."""
        return f"nan_to_null({self.sql})" if self.may_be_nan else self.sql

    @property
    def null_test_sql(self) -> str:
        return self.null_indicator or self.without_nan

    @property
    def condition(self) -> str:
        return self.predicate or self.sql


Value: TypeAlias = "Column | UnsupportedColumn"


def require_column(value: Value) -> Column:
    """Returns the column, or raises `Decline` if it is unsupported."""
    if isinstance(value, UnsupportedColumn):
        raise Decline(value)
    return value


def require_key(value: Value) -> Column:
    """:func:`require_column` for values that pandas hashes. In Arrow's floats it tells -0.0 from 0.0."""
    column = require_column(value)
    require(not (column.kind is Kind.FLOAT and is_arrow(column.dtype)), f"keys of {column.dtype}")
    return column


def try_translate(function: Callable[..., Value], *values: Value) -> Value:
    """Applies a translation function. Returns an `UnsupportedColumn` if it declines, or an operand is unsupported."""
    try:
        return function(*map(require_column, values))
    except Decline as decline:
        return decline.unsupported


def table_column(name: str, dtype: Dtype, may_be_null: bool = True) -> Value:
    """A reference to a table's column, which is unsupported if the engine cannot hold its dtype."""
    if kind_of(dtype) is None:
        return UnsupportedColumn(
            UNKNOWN_CATEGORIES if has_unknown_categories(dtype) else unsupported_dtype(dtype), has_no_fallback=True
        )
    if is_nullable_float(dtype):
        # A stored NaN is neither missing nor a number for pandas, so it fails the query (division by zero).
        return Column(f"({name} * CAST(1 / CAST(NOT isnan({name}) AS INT) AS DOUBLE))", dtype, may_be_null)
    return Column(name, dtype, may_be_null and can_hold_missing(dtype), kind_of(dtype) is Kind.FLOAT)


def cast(column: Column, dtype: Dtype) -> Column:
    """Casts between numeric and boolean dtypes. The query fails for a value out of range."""
    if same_dtype(column.dtype, dtype):
        return column
    return Column(cast_to(column.sql, dtype), dtype, column.may_be_null, column.may_be_nan)


def cast_to(expression: str, dtype: Dtype) -> str:
    require(kind_of(dtype), unsupported_dtype(dtype))
    arrow = arrow_type(dtype)
    if kind_of(dtype) is Kind.TIMESTAMP:
        return f"arrow_cast({expression}, 'Timestamp({_UNITS[arrow.unit]}, None)')"
    require(str(arrow) in _SQL_TYPES, f"a cast to {dtype}")
    return f"CAST({expression} AS {_SQL_TYPES[str(arrow)]})"


def literal(value: object) -> Column:
    text, dtype = _literal(value)
    return Column(text, dtype, may_be_null=value != value, is_scalar=True, constant=value)


def _literal(value: Any) -> tuple[str, Dtype]:
    if isinstance(value, (bool, np.bool_)):
        return str(bool(value)).upper(), BOOL
    if (type(value) is int or (isinstance(value, np.generic) and value.dtype.kind == "i")) and abs(int(value)) < 2**63:
        return f"({int(value)})", INT64
    if type(value) in (float, np.float64):
        return cast_to("NULL" if math.isnan(value) else f"'{float(value)!r}'", FLOAT64), FLOAT64
    if type(value) in (str, np.str_):
        return sql.string(value), pd.StringDtype()
    if isinstance(value, (datetime.datetime, np.datetime64)) and not pd.isna(value):
        time = pd.Timestamp(value)
        dtype = time.asm8.dtype if time.tz is None else pd.DatetimeTZDtype(time.unit, time.tz)
        return cast_to(f"({time.asm8.view(INT64)})", dtype), dtype
    if type(value) is datetime.date:
        return f"DATE '{value.isoformat()}'", pd.api.types.pandas_dtype("date32[pyarrow]")
    raise Decline(f"this value of type {type(value).__name__}")


def dtype_in_pandas(operation: Callable[..., Any], *operands: Column) -> Dtype:
    """The dtype that pandas gives an operation, found by trying it on one row. Dask's `meta` is often wrong."""
    try:
        with np.errstate(all="ignore"):
            result = operation(*map(_example, operands))
    except Exception as error:
        raise Decline(f"an operation for which pandas raises {type(error).__name__}") from None
    dtype = result.dtype if hasattr(result, "dtype") else np.dtype(type(result))
    require(kind_of(dtype), unsupported_dtype(dtype))
    return dtype


def _example(column: Column) -> Any:
    if column.constant is not None:
        return column.constant
    series = example_series(column.dtype)
    if column.is_unboxed:
        return series.item()
    return series.iloc[0] if column.is_scalar else series


@functools.lru_cache(maxsize=256, typed=True)
def example_series(dtype: Dtype) -> pd.Series:
    kind = kind_of(dtype)
    if kind is Kind.CATEGORY:
        return pd.Series(pd.Categorical.from_codes([0], dtype=dtype))
    values: dict[Kind | None, object] = {Kind.STRING: "a", Kind.BOOLEAN: True, Kind.DATE: datetime.date(2000, 1, 1)}
    return pd.Series([values.get(kind, 1)], dtype=dtype)
