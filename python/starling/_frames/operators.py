"""Translates pandas' elementwise operations to SQL."""

from __future__ import annotations

import operator
from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._frames.column import Column, cast, cast_to, dtype_in_pandas, literal
from starling._frames.decline import Decline, require
from starling._frames.dtypes import (
    BOOL,
    FLOAT64,
    NUMBERS,
    Dtype,
    Kind,
    arrow_type,
    is_arrow,
    is_numpy,
    kind_of,
    same_dtype,
)

COMPARISONS: Final = {"lt": "<", "le": "<=", "gt": ">", "ge": ">=", "eq": "=", "ne": "<>"}
_ARITHMETIC: Final = {"add": "+", "sub": "-", "mul": "*", "truediv": "/"}
_LOGIC: Final = {"and_": "AND", "or_": "OR", "xor": "<>"}
_ISIN_VALUES_MAX: Final = 5_000


def binary(name: str, left: Column, right: Column) -> Column:
    """Applies a binary operator, named as in Python's `operator` module."""
    dtype = dtype_in_pandas(getattr(operator, name), left, right)
    if name in COMPARISONS:
        return _compare(name, *_comparable(left, right), dtype)
    require(left.has_fixed_dtype and right.has_fixed_dtype, "arithmetic on a reduction that may be missing")
    if name in _LOGIC:
        return _logic(name, left, right, dtype)
    are_numbers = kind_of(dtype) in NUMBERS and {left.kind, right.kind} <= {*NUMBERS, Kind.BOOLEAN}
    require(are_numbers, f"arithmetic on {left.dtype} and {right.dtype}")
    a, b = cast(left, dtype).sql, cast(right, dtype).sql
    if is_arrow(dtype) and kind_of(dtype) is Kind.INTEGER:
        require(name in _ARITHMETIC, f"{name} of {dtype}")
        # pyarrow raises on overflow, and so does the cast.
        text = cast_to(f"CAST({a} AS DECIMAL(19, 0)) {_ARITHMETIC[name]} CAST({b} AS DECIMAL(19, 0))", dtype)
    elif name in _ARITHMETIC:
        text = f"({a} {_ARITHMETIC[name]} {b})"
    elif name == "pow":
        require(right.constant == 2, "a power other than the square")
        text = f"({a} * {a})"
    else:
        require(
            kind_of(dtype) is Kind.INTEGER and (right.constant or 0) > 0, "// or % by anything but a positive integer"
        )
        # SQL rounds toward zero, and Python down.
        borrow = cast_to(f"{a} % {b} < 0", dtype)
        text = f"({a} / {b} - {borrow})" if name == "floordiv" else f"({a} % {b} + {b} * {borrow})"
    return Column(text, dtype, left.may_be_null or right.may_be_null, kind_of(dtype) is Kind.FLOAT)


def boolean(condition: str, may_be_null: bool, dtype: Dtype = BOOL) -> Column:
    """A boolean column. With a missing operand, the result is false for NumPy's `bool`, and NULL for nullable
    dtypes."""
    if may_be_null and is_numpy(dtype):
        return Column(f"({condition} IS TRUE)", dtype, may_be_null=False, predicate=condition)
    return Column(condition, dtype, may_be_null)


def _logic(name: str, left: Column, right: Column, dtype: Dtype) -> Column:
    require(left.kind is right.kind is Kind.BOOLEAN, "a bitwise operation")
    word = _LOGIC[name]
    predicate = None if name == "xor" else f"({left.condition} {word} {right.condition})"
    return Column(f"({left.sql} {word} {right.sql})", dtype, left.may_be_null or right.may_be_null, predicate=predicate)


def _comparable(left: Column, right: Column) -> tuple[Column, Column]:
    """The operands in the type in which pandas compares them."""
    if left.constant is not None and right.constant is None:
        return _comparable(right, left)[::-1]
    kinds = {left.kind, right.kind}
    if kinds <= NUMBERS and Kind.FLOAT in kinds:
        if not (is_numpy(left.dtype) and is_numpy(right.dtype)):
            # Beside a nullable dtype, NaN is not missing.
            has_nan = any(is_numpy(item.dtype) and item.may_be_missing for item in (left, right))
            require(not has_nan, "a comparison of a nullable dtype with floats that may be NaN")
        # pandas treats a NumPy scalar as weakly typed in arithmetic, but not in comparisons.
        is_weak = not any(item.is_scalar and type(item.constant) not in (int, float) for item in (left, right))
        common = dtype_in_pandas(operator.add, left, right)
        require(is_weak or common == FLOAT64, "a comparison of float32 with a NumPy scalar")
        return cast(left, common), cast(right, common)
    if left.kind in (Kind.TIMESTAMP, Kind.CATEGORY) and right.constant is not None:
        return left, literal_like(left, right.constant)
    is_compatible = kinds in ({Kind.INTEGER}, {Kind.STRING}, {Kind.BOOLEAN}) or same_dtype(left.dtype, right.dtype)
    require(is_compatible, f"a comparison of {left.dtype} with {right.dtype}")
    return left, right


def literal_like(column: Column, value: Any) -> Column:
    """Converts a value to a literal of the column's type. Declines if that is lossy."""
    if column.kind is Kind.CATEGORY:
        return literal(_code_of(value, column.dtype.categories))
    constant = literal(value)
    if column.kind is Kind.TIMESTAMP and constant.kind in (Kind.TIMESTAMP, Kind.STRING):
        zone = getattr(column.dtype, "tz", None)
        try:
            time = pd.Timestamp(str(value), tz=zone) if constant.kind is Kind.STRING else pd.Timestamp(value)
            require((time.tz is None) == (zone is None), "timestamps with and without a time zone")
            return literal(time.as_unit(arrow_type(column.dtype).unit, round_ok=False))
        except ValueError:
            raise Decline(f"a value that {column.dtype} cannot hold") from None
    if column.kind is Kind.FLOAT and constant.kind in NUMBERS:
        is_exact = constant.may_be_null or (abs(value) < 2**53 and float(column.dtype.type(value)) == value)
        require(is_exact, f"a value that {column.dtype} cannot hold")
    else:
        require(constant.kind is column.kind, f"a {type(value).__name__} beside {column.dtype}")
    return cast(constant, column.dtype) if column.kind in NUMBERS else constant


def _code_of(value: Any, categories: pd.Index) -> int:
    """pandas distinguishes booleans from the numbers 0 and 1 here, although Python does not."""
    choices = list(categories)
    is_supported = not isinstance(value, (bool, np.bool_)) and not any(
        isinstance(item, (bool, np.bool_)) for item in choices
    )
    require(is_supported and value in choices, "a value that is not a category")
    return choices.index(value)


def _compare(name: str, left: Column, right: Column, dtype: Dtype) -> Column:
    may_be_missing = left.may_be_missing or right.may_be_missing
    # A missing scalar is NaN, and not NA.
    has_missing_scalar = any(item.is_scalar and item.may_be_missing for item in (left, right))
    require(is_numpy(dtype) or not has_missing_scalar, "a comparison of a nullable dtype with a reduction")
    if name == "ne" and is_numpy(dtype) and may_be_missing:
        return invert(_compare("eq", left, right, dtype))
    # A bare column lets a scan use statistics and dictionaries.
    a, b = (item.sql if item.sql.isidentifier() else item.without_nan for item in (left, right))
    guards = "".join(
        f" AND NOT isnan({item.sql})" for item in (left, right) if item.may_be_nan and item.sql.isidentifier()
    )
    return boolean(f"({a} {COMPARISONS[name]} {b}{guards})", may_be_missing, dtype)


def between(inclusive: str, column: Column, low: Column, high: Column) -> Column:
    meets_lower_bound = binary("ge" if inclusive in ("both", "left") else "gt", column, low)
    return binary("and_", meets_lower_bound, binary("le" if inclusive in ("both", "right") else "lt", column, high))


def invert(column: Column) -> Column:
    require(column.kind is Kind.BOOLEAN and not column.is_scalar, "a bitwise operation")
    return Column(f"(NOT {column.sql})", column.dtype, column.may_be_null)


def negate(column: Column) -> Column:
    require(column.kind in NUMBERS, f"the negative of {column.dtype}")
    return binary("mul", column, literal(-1))


def absolute(column: Column) -> Column:
    require(column.kind in NUMBERS, f"abs of {column.dtype}")
    return Column(f"abs({column.sql})", column.dtype, column.may_be_null, column.may_be_nan)


def is_missing(column: Column) -> Column:
    return boolean(f"({column.null_test_sql} IS NULL)", may_be_null=False)


def is_present(column: Column) -> Column:
    return boolean(f"({column.null_test_sql} IS NOT NULL)", may_be_null=False)


def where(column: Column, keep: Column, other: Column) -> Column:
    """`Series.where`, for replacements that preserve the dtype. With others, the dtype would depend on the data."""
    require(keep.kind is Kind.BOOLEAN, "a condition that is not boolean")
    other = _replacement(column, other)
    text = f"(CASE WHEN {keep.condition} THEN {column.sql} ELSE {other.sql} END)"
    return Column(text, column.dtype, column.may_be_null or other.may_be_null, column.may_be_nan or other.may_be_nan)


def mask(column: Column, drop: Column, other: Column) -> Column:
    require(not drop.may_be_null, "mask with a condition that may be missing")
    return where(column, invert(drop), other)


def fill_missing(column: Column, other: Column) -> Column:
    if not column.may_be_missing and is_numpy(column.dtype):
        return column
    other = _replacement(column, other)
    return Column(f"coalesce({column.without_nan}, {other.sql})", column.dtype, other.may_be_null, other.may_be_nan)


def _replacement(column: Column, other: Column) -> Column:
    if other.constant is not None:
        return literal_like(column, other.constant)
    require(same_dtype(column.dtype, other.dtype) and other.has_fixed_dtype, "a replacement of another dtype")
    return other


def clip(low: Any, high: Any, column: Column) -> Column:
    bounds = {name: literal(bound) for name, bound in (("lt", low), ("gt", high)) if bound is not None}
    require(column.kind in NUMBERS and (len(bounds) < 2 or low <= high), "this clip")
    for name, bound in bounds.items():
        column = mask(column, binary(name, column, bound), bound)
    return column


def as_type(target_dtype: Any, column: Column) -> Column:
    dtype = pd.api.types.pandas_dtype(target_dtype)
    if same_dtype(column.dtype, dtype):
        return column
    kind, reason = kind_of(dtype), f"astype from {column.dtype} to {dtype}"
    if kind is column.kind is Kind.STRING:
        return replace(column, dtype=dtype)
    require(kind in NUMBERS and column.kind in (*NUMBERS, Kind.BOOLEAN) and not is_arrow(dtype), reason)
    if kind is Kind.INTEGER and is_numpy(dtype) and column.may_be_missing:
        return never_null(cast(column, dtype))
    require(kind is Kind.FLOAT or column.kind is not Kind.FLOAT or is_numpy(dtype), reason)
    if kind is column.kind is Kind.INTEGER and dtype.itemsize < column.dtype.itemsize:
        # The engine drops a bare cast from a comparison, and so would not fail where pandas wraps around.
        return binary("add", cast(column, dtype), literal(0))
    return cast(column, dtype)


def never_null(column: Column) -> Column:
    """Makes a NULL in an integer column fail the query (division by zero), so that pandas raises its own error."""
    # Without `nullif` the engine knows that the result has no NULL, and answers `IS NULL` or `count` without the check.
    text = f"coalesce({column.sql}, 0) / nullif(CAST({column.sql} IS NOT NULL AS BIGINT), 2)"
    return Column(cast_to(text, column.dtype), column.dtype, may_be_null=False)


def round_half_even(decimals: Any, column: Column) -> Column:
    require(type(decimals) is int and 0 <= decimals < 16, "round to these decimals")
    if column.kind in (Kind.INTEGER, Kind.STRING):
        return column
    require(same_dtype(column.dtype, FLOAT64), f"round of {column.dtype}")
    factor, half, two = (literal(number).sql for number in (10.0**decimals, 0.5, 2.0))
    x = f"({column.sql} * {factor})"
    rounded = f"CASE WHEN abs({x} - trunc({x})) = {half} THEN {two} * round({x} / {two}) ELSE round({x}) END"
    return Column(f"(({rounded}) / {factor})", FLOAT64, column.may_be_null, column.may_be_nan)


def is_in(values: Collection[Any], column: Column) -> Column:
    require(0 < len(values) <= _ISIN_VALUES_MAX, f"isin with no values, or more than {_ISIN_VALUES_MAX}")
    require(column.kind not in (Kind.FLOAT, Kind.TIMESTAMP), f"isin on {column.dtype}")
    choices = ", ".join(literal_like(column, value).sql for value in values)
    return _membership(column, f"({column.sql} IN ({choices}))")


def is_in_query(other: Column, from_clause: str, column: Column) -> Column:
    is_compatible = same_dtype(column.dtype, other.dtype) and column.kind in (Kind.INTEGER, Kind.STRING)
    require(is_compatible and not other.may_be_missing, "isin with this series")
    return _membership(column, f"({column.sql} IN (SELECT {other.sql} {from_clause}))")


def _membership(column: Column, condition: str) -> Column:
    dtype = dtype_in_pandas(lambda series: series.isin(series), column)
    return replace(boolean(condition, column.may_be_null), dtype=dtype)
