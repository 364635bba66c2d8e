"""Translates pandas' elementwise operations to SQL.

A repeated operand multiplies the engine's work with each level of nesting. So the engine has functions named
`pandas_*` for the operations that SQL could not write otherwise, and `repetition` bounds the remaining copies.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._frames.decline import Decline, no_rule, require
from starling._frames.dtypes import (
    BOOL,
    FLOAT64,
    INT64,
    NUMBERS,
    Dtype,
    Kind,
    arrow_type,
    is_arrow,
    is_numpy,
    is_provisional,
    kind_of,
    same_dtype,
)
from starling._frames.translate.column import Column, cast, cast_to, dtype_in_pandas, literal

COMPARISONS: Final = {"lt": "<", "le": "<=", "gt": ">", "ge": ">=", "eq": "=", "ne": "<>"}
_ARITHMETIC: Final = {"add": "+", "sub": "-", "mul": "*", "truediv": "/"}
_LOGIC: Final = {"and_": "AND", "or_": "OR", "xor": "<>"}
_INTEGERS: Final = {Kind.INTEGER, Kind.UNSIGNED}
_NUMERIC: Final = {*_INTEGERS, Kind.FLOAT}
_LOOKUP_KEYS_MAX: Final = 64
"""A larger table is a step in Python, which plans only the keys that occur."""
_ISIN_VALUES_MAX: Final = 5_000
_REPLACEMENTS_MAX: Final = 8
"""With more, it is faster to let pandas replace the distinct values."""


def binary(name: str, left: Column, right: Column) -> Column:
    """Applies a binary operator, named as in Python's `operator` module."""
    dtype = dtype_in_pandas(getattr(operator, name), left, right)
    if name in COMPARISONS:
        return _compare(name, *_comparable(left, right), dtype)
    require(left.has_fixed_dtype and right.has_fixed_dtype, "arithmetic on a reduction that may be missing")
    if name in _LOGIC:
        return _logic(name, left, right, dtype)
    if name == "add" and left.kind is right.kind is kind_of(dtype) is Kind.STRING:
        require(all(it.constant is not None or not it.is_scalar for it in (left, right)), "text of a reduction")
        return Column(f"({left.sql} || {right.sql})", dtype, left.may_be_null or right.may_be_null)
    are_numbers = kind_of(dtype) in _NUMERIC and {left.kind, right.kind} <= {*_NUMERIC, Kind.BOOLEAN}
    are_numbers &= kind_of(dtype) is not Kind.UNSIGNED or not is_arrow(dtype)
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
        # The function would fail where pandas' integers wrap around.
        text = f"pandas_square({a})" if kind_of(dtype) is Kind.FLOAT else f"({a} * {a})"
    else:
        is_supported = kind_of(dtype) is Kind.INTEGER and 0 < (right.constant or 0) < 2**62
        require(is_supported, "// or % by anything but a positive integer")
        text = cast_to(
            (floor_divide if name == "floordiv" else floor_modulo)(cast_to(a, INT64), int(right.constant)), dtype
        )
    return Column(text, dtype, left.may_be_null or right.may_be_null, kind_of(dtype) is Kind.FLOAT)


def floor_divide(integers: str, divisor: int) -> str:
    """SQL's `/` rounds toward zero, and Python's `//` down."""
    return f"pandas_floordiv({integers}, {divisor})"


def floor_modulo(integers: str, divisor: int) -> str:
    return f"(({integers} % {divisor} + {divisor}) % {divisor})"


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
    if kinds <= _NUMERIC and Kind.FLOAT in kinds:
        if not (is_numpy(left.dtype) and is_numpy(right.dtype)):
            # Beside a nullable dtype, NaN is not missing.
            has_nan = any(is_numpy(item.dtype) and item.may_be_missing for item in (left, right))
            require(not has_nan, "a comparison of a nullable dtype with floats that may be NaN")
        is_exact = left.is_python_number and right.is_python_number and len(kinds) > 1
        require(not is_exact, "a comparison of Python's integer with its float")
        # pandas treats a NumPy scalar as weakly typed in arithmetic, but not in comparisons.
        is_weak = all(item.is_python_number for item in (left, right) if item.is_scalar)
        common = dtype_in_pandas(operator.add, left, right)
        require(is_weak or common == FLOAT64, "a comparison of float32 with a NumPy scalar")
        return cast(left, common), cast(right, common)
    if left.kind in (Kind.TIMESTAMP, Kind.CATEGORY) and right.constant is not None:
        return left, _comparand(left, right.constant)
    if kinds <= _INTEGERS and Kind.UNSIGNED in kinds and not same_dtype(left.dtype, right.dtype):
        # The engine fails for a number that does not fit.
        return cast(left, INT64), cast(right, INT64)
    is_compatible = kinds in ({Kind.INTEGER}, {Kind.STRING}, {Kind.BOOLEAN}) or same_dtype(left.dtype, right.dtype)
    require(is_compatible, f"a comparison of {left.dtype} with {right.dtype}")
    return left, right


def _comparand(column: Column, value: Any) -> Column:
    """:func:`literal_like` for a comparison. A string that is not a category gets the code -1, which no row has."""
    if column.kind is Kind.CATEGORY and isinstance(value, str) and column.dtype.categories.inferred_type == "string":
        return literal(int(column.dtype.categories.get_indexer([value])[0]))
    return literal_like(column, value)


def literal_like(column: Column, value: Any) -> Column:
    """Converts a value to a literal of the column's type. Declines if that is lossy."""
    if column.kind is Kind.CATEGORY:
        return literal(0 if is_provisional(column.dtype) else _code_of(value, column.dtype.categories))
    constant = literal(value)
    if column.kind is Kind.TIMESTAMP and constant.kind in (Kind.TIMESTAMP, Kind.STRING):
        zone = getattr(column.dtype, "tz", None)
        try:
            time = pd.Timestamp(str(value), tz=zone) if constant.kind is Kind.STRING else pd.Timestamp(value)
            require((time.tz is None) == (zone is None), "timestamps with and without a time zone")
            return literal(time.as_unit(arrow_type(column.dtype).unit, round_ok=False))
        except ValueError:
            raise Decline(f"a value that {column.dtype} cannot hold") from None
    if column.kind is Kind.UNSIGNED and constant.kind is Kind.INTEGER:
        require(0 <= value < 2 ** (8 * column.dtype.itemsize), f"a value that {column.dtype} cannot hold")
        return cast(constant, column.dtype)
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
    return Column(
        f"pandas_fillna({column.without_nan}, {other.sql})", column.dtype, other.may_be_null, other.may_be_nan
    )


def _replacement(column: Column, other: Column) -> Column:
    if other.constant is not None:
        return literal_like(column, other.constant)
    require(same_dtype(column.dtype, other.dtype) and other.has_fixed_dtype, "a replacement of another dtype")
    return other


def clip(low: Any, high: Any, column: Column) -> Column:
    require(column.kind in NUMBERS and not is_arrow(column.dtype), f"clip of {column.dtype}")
    bounds = [bound for bound in (low, high) if bound is not None]
    require(not any(literal_like(column, bound).may_be_null for bound in bounds), "clip with NaN")
    require(bounds == sorted(bounds), "clip with reversed bounds")
    wide: Dtype
    if column.kind is Kind.FLOAT:
        wide, limits = FLOAT64, [literal(-math.inf).sql, literal(math.inf).sql]
    else:
        wide, limits = INT64, [f"({1 - 2**63} - 1)", f"({2**63 - 1})"]
        limit = 2 ** (8 * column.dtype.itemsize - 1)
        require(all(-limit <= bound < limit for bound in bounds), f"a value that {column.dtype} cannot hold")
    texts = [
        default if it is None else cast(literal(it), wide).sql for it, default in zip((low, high), limits, strict=True)
    ]
    text = f"pandas_clip({cast_to(column.sql, wide)}, {', '.join(texts)})"
    return Column(cast_to(text, column.dtype), column.dtype, column.may_be_null, column.may_be_nan)


def replace_values(replacements: Mapping[Any, Any], column: Column) -> Column:
    """`Series.replace`, for replacements that preserve the dtype."""
    is_number = column.kind in NUMBERS and is_numpy(column.dtype)
    require(column.kind is Kind.STRING or is_number, f"replace in {column.dtype}")
    # Strings never equal numbers.
    others = (str,) if is_number else (int, float)
    pairs = {old: new for old, new in replacements.items() if type(old) not in others or old != old}
    if not pairs:
        return column
    require(len(pairs) <= _REPLACEMENTS_MAX and not any(map(_is_missing_value, pairs)), "replace of these values")
    require(not is_number or column.dtype.itemsize == 8, f"replace in {column.dtype}")
    cases, may_be_null = "", column.may_be_null
    for old, new in pairs.items():
        is_null = isinstance(new, float) and math.isnan(new) and column.kind is not Kind.INTEGER
        cases += f" WHEN {literal_like(column, old).sql} THEN {'NULL' if is_null else literal_like(column, new).sql}"
        may_be_null |= is_null
    return Column(f"(CASE {column.sql}{cases} ELSE {column.sql} END)", column.dtype, may_be_null, column.may_be_nan)


def _is_missing_value(value: Any) -> bool:
    return value is None or value is pd.NA or (isinstance(value, float) and math.isnan(value))


def as_type(target_dtype: Any, column: Column) -> Column:
    dtype = pd.api.types.pandas_dtype(target_dtype)
    if same_dtype(column.dtype, dtype):
        return column
    kind, reason = kind_of(dtype), f"astype from {column.dtype} to {dtype}"
    if kind is column.kind is Kind.STRING:
        return replace(column, dtype=dtype)
    if kind is Kind.STRING and column.kind is Kind.INTEGER and is_numpy(column.dtype) and not column.is_scalar:
        return Column(f"CAST({column.sql} AS VARCHAR)", dtype, column.may_be_null)
    if same_dtype(dtype, BOOL) and column.kind in NUMBERS and is_numpy(column.dtype):
        # NaN is true.
        return Column(f"(({column.sql} <> 0) IS NOT FALSE)", dtype, may_be_null=False)
    if column.kind is Kind.UNSIGNED and is_numpy(column.dtype) and dtype in (FLOAT64, np.float32, INT64):
        require(column.dtype.itemsize < 8 or kind is Kind.FLOAT, reason)
        return cast(column, dtype)
    require(kind in NUMBERS and column.kind in (*NUMBERS, Kind.BOOLEAN) and not is_arrow(dtype), reason)
    if kind is Kind.INTEGER and is_numpy(dtype) and column.may_be_missing:
        return never_null(cast(column, dtype))
    require(kind is Kind.FLOAT or column.kind is not Kind.FLOAT or is_numpy(dtype), reason)
    if kind is column.kind is Kind.INTEGER and dtype.itemsize < column.dtype.itemsize:
        # The engine drops a bare cast from a comparison, and so would not fail where pandas wraps around.
        return binary("add", cast(column, dtype), literal(0))
    return cast(column, dtype)


def never_null(column: Column) -> Column:
    """Makes a NULL in an integer column fail the query, so that pandas raises its own error."""
    return Column(f"pandas_not_null({column.sql})", column.dtype, may_be_null=False)


def round_half_even(decimals: Any, column: Column) -> Column:
    require(type(decimals) is int and 0 <= decimals < 16, "round to these decimals")
    if column.kind in (Kind.INTEGER, Kind.STRING):
        return column
    require(same_dtype(column.dtype, FLOAT64), f"round of {column.dtype}")
    factor = literal(10.0**decimals).sql
    return Column(f"(pandas_round({column.sql} * {factor}) / {factor})", FLOAT64, column.may_be_null, column.may_be_nan)


def is_in(values: Collection[Any], column: Column) -> Column:
    require(0 < len(values) <= _ISIN_VALUES_MAX, f"isin with no values, or more than {_ISIN_VALUES_MAX}")
    if column.kind is Kind.TIMESTAMP:
        require(all(isinstance(value, pd.Timestamp) for value in values), "isin of times with other values")
    choices = [_comparand(column, value) for value in values]
    has_nan = any(item.may_be_null for item in choices)
    require(
        column.kind is not Kind.FLOAT or (same_dtype(column.dtype, FLOAT64) and not has_nan), f"isin on {column.dtype}"
    )
    return _membership(column, f"({column.sql} IN ({', '.join(item.sql for item in choices)}))")


def look_up(table: dict[Any, Any], column: Column) -> Column:
    """`map` with a dict of strings or floats. Their dtype does not depend on whether a key is missing."""
    key_types, value_types = set(map(type, table)), set(map(type, table.values()))
    require(len(table) <= _LOOKUP_KEYS_MAX and value_types in ({str}, {float}), no_rule("Map"))
    if type(column.dtype) is pd.StringDtype:
        require(key_types == {str}, no_rule("Map"))
        operand, keys = column.sql, [literal(key).sql for key in table]
    else:
        is_number = is_numpy(column.dtype) and (column.kind is Kind.INTEGER or column.dtype == FLOAT64)
        require(is_number and key_types == {int} and all(abs(key) < 2**53 for key in table), no_rule("Map"))
        # The sum is never -0.0, which the engine would tell from 0.0.
        operand, keys = f"({cast(column, FLOAT64).sql} + 0)", [literal(float(key)).sql for key in table]
    dtype = dtype_in_pandas(lambda series: series.map(table), column)
    cases = " ".join(f"WHEN {key} THEN {literal(value).sql}" for key, value in zip(keys, table.values(), strict=True))
    return Column(f"(CASE {operand} {cases} END)", dtype)


def is_in_query(other: Column, from_clause: str, column: Column) -> Column:
    is_compatible = same_dtype(column.dtype, other.dtype) and column.kind in (Kind.INTEGER, Kind.STRING)
    require(is_compatible and not other.may_be_missing, "isin with this series")
    return _membership(column, f"({column.sql} IN (SELECT {other.sql} {from_clause}))")


def _membership(column: Column, condition: str) -> Column:
    dtype = dtype_in_pandas(lambda series: series.isin(series), column)
    return replace(boolean(condition, column.may_be_null), dtype=dtype)


def reduce_row(name: str, *columns: Column) -> Column:
    """A reduction along `axis=1` that skips missing values."""
    kinds = {column.kind for column in columns}
    if name == "count":
        return _sum_of([cast(is_present(column), INT64) for column in columns])
    require(all(is_numpy(column.dtype) and column.dtype != np.float32 for column in columns), f"{name} of these dtypes")
    require(kinds <= NUMBERS or kinds == {Kind.BOOLEAN}, f"{name} of these dtypes")
    dtype = dtype_in_pandas(lambda *items: getattr(pd.DataFrame(dict(enumerate(items))), name)(axis=1), *columns)
    if name in ("any", "all"):
        tests = (as_type(BOOL, column).sql for column in columns)
        require(not any(column.may_be_missing for column in columns), f"{name} of values that may be missing")
        return Column(f"({(' OR ' if name == 'any' else ' AND ').join(tests)})", dtype, may_be_null=False)
    require(name in ("sum", "mean", "min", "max") and kind_of(dtype) in NUMBERS, f"{name} along axis=1")
    terms = [cast(column, dtype) for column in columns]
    if name in ("min", "max"):
        text = f"{'least' if name == 'min' else 'greatest'}({', '.join(term.without_nan for term in terms)})"
        return Column(text, dtype, all(term.may_be_missing for term in terms))
    total = _sum_of([fill_missing(term, literal(0)) for term in terms])
    return total if name == "sum" else binary("truediv", total, reduce_row("count", *columns))


def _sum_of(terms: list[Column]) -> Column:
    dtype = terms[0].dtype
    return Column(f"({' + '.join(term.sql for term in terms)})", dtype, False, kind_of(dtype) is Kind.FLOAT)
