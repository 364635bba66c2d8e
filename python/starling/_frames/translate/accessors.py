"""Translates the methods of pandas' `str` and `dt` accessors that have the same semantics in SQL."""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._frames.decline import Code, Reason, require
from starling._frames.dtypes import FLOAT64, Kind, can_hold_missing, is_numpy, same_dtype
from starling._frames.translate import sql
from starling._frames.translate.column import Column, cast_to, dtype_in_pandas
from starling._frames.translate.operators import boolean, floor_divide, floor_modulo

_SPACES: Final = "".join(filter(str.isspace, map(chr, range(0x3001))))
_TRIMS: Final = {"strip": "btrim", "lstrip": "ltrim", "rstrip": "rtrim"}
_SEARCHES: Final = {"startswith": "starts_with", "endswith": "ends_with", "contains": "contains"}
_PORTABLE_PATTERN: Final = re.compile(r"\^?([\w #,:/@.-][*+?]?)+")
"""Patterns with the same meaning in Python, RE2 and Rust, which differ on `$` and on classes like `\\d`."""
_DATE_PARTS: Final = {
    **{name: name for name in ("year", "quarter", "month", "day", "hour", "minute")},
    **dict.fromkeys(("dayofyear", "day_of_year"), "doy"),
    **dict.fromkeys(("dayofweek", "day_of_week", "weekday"), "dow"),
}
_SECOND_NS: Final = 10**9
_DAILY_MEMBERS: Final = {
    *("date", "day_name", "month_name", "isocalendar", "days_in_month", "daysinmonth", "is_leap_year"),
    *(f"is_{period}_{end}" for period in ("month", "quarter", "year") for end in ("start", "end")),
}
_DAILY_ARGUMENTS: Final = {
    "to_period": re.compile(r"[DWMQY](-[A-Z]{3})?"),
    "strftime": re.compile(r"([^%]|%[aAbBdGjmuUVwWyY])*"),
}


def date_part(name: str, column: Column) -> Column:
    """The dtype is that for times without NaT. If it cannot hold missing values, the caller must check for them."""
    is_time = _is_naive_time(column)
    require(
        (name in _DATE_PARTS and (is_time or column.kind is Kind.DATE)) or (name == "second" and is_time),
        f"dt.{name} of {column.dtype}",
    )
    dtype = dtype_in_pandas(lambda series: getattr(series.dt, name), column)
    if name == "second":
        part = floor_modulo(_count_periods(column, _SECOND_NS), 60)
    else:
        part = f"date_part('{_DATE_PARTS[name]}', {column.sql})"
        # pandas counts from Monday, and SQL from Sunday.
        part = f"({part} + 6) % 7" if _DATE_PARTS[name] == "dow" else part
    return Column(cast_to(part, dtype), dtype, column.may_be_null)


def time_method(name: str, args: Sequence[Any], kwargs: Mapping[str, Any], column: Column) -> Column:
    """`dt.floor` to a fixed frequency, and `dt.normalize`."""
    require(name in ("floor", "normalize") and _is_naive_time(column) and kwargs.keys() <= {"freq"}, f"dt.{name}")
    dtype = dtype_in_pandas(lambda series: getattr(series.dt, name)(*args, **kwargs), column)
    period_ns = pd.tseries.frequencies.to_offset((*args, *kwargs.values(), "D")[0]).nanos
    require(period_ns > 0 and period_ns % _tick_ns(column) == 0 and dtype == column.dtype, "dt.floor to this frequency")
    ticks = f"({_count_periods(column, period_ns)} * {period_ns // _tick_ns(column)})"
    return Column(cast_to(ticks, dtype), dtype, column.may_be_null)


def seconds_between(end: Column, start: Column) -> Column:
    """`(end - start).dt.total_seconds()`."""
    require(_is_naive_time(end) and same_dtype(end.dtype, start.dtype), "a difference of these times")
    ticks = [f"arrow_cast({item.sql}, 'Int64')" for item in (end, start)]
    text = f"({cast_to(' - '.join(ticks), FLOAT64)} / {_SECOND_NS // _tick_ns(end)})"
    return Column(text, FLOAT64, end.may_be_null or start.may_be_null)


def day_if_enough(name: str, arguments: Sequence[Any], column: Column) -> Column:
    """The days of the times, if this member of `dt` ignores the time of day, and otherwise the times."""
    pattern = _DAILY_ARGUMENTS.get(name)
    has_daily_argument = (
        pattern and len(arguments) == 1 and type(arguments[0]) is str and pattern.fullmatch(arguments[0])
    )
    if not (_is_naive_time(column) and (name in _DAILY_MEMBERS or has_daily_argument)):
        return column
    # In seconds, no day is out of range.
    dtype = np.dtype("datetime64[s]")
    return Column(cast_to(f"{_count_periods(column, 86_400 * _SECOND_NS)} * 86400", dtype), dtype, column.may_be_null)


def _is_naive_time(column: Column) -> bool:
    return column.kind is Kind.TIMESTAMP and is_numpy(column.dtype)


def _tick_ns(column: Column) -> int:
    return int(pd.Timedelta(1, np.datetime_data(column.dtype)[0]).value)


def _count_periods(column: Column, period_ns: int) -> str:
    """The number of whole periods since 1970."""
    return floor_divide(f"arrow_cast({column.sql}, 'Int64')", period_ns // _tick_ns(column))


def string_method(name: str, args: Sequence[Any], kwargs: Mapping[str, Any], column: Column) -> Column:
    require(column.kind is Kind.STRING, f"str.{name} of {column.dtype}")
    require(name in (*_TRIMS, *_SEARCHES, "match", "len", "slice", "__getitem__"), f"str.{name}")
    dtype = dtype_in_pandas(lambda series: getattr(series.str, name)(*args, **kwargs), column)
    arguments = inspect.signature(getattr(pd.Series.str, name)).bind(None, *args, **kwargs).arguments
    if name in _TRIMS:
        characters = arguments.get("to_strip")
        text = f"{_TRIMS[name]}({column.sql}, {sql.string(_SPACES if characters is None else characters)})"
    elif name == "len":
        require(can_hold_missing(dtype) or not column.may_be_null, "str.len of strings that may be missing")
        text = cast_to(f"character_length({column.sql})", dtype)
    elif name in ("slice", "__getitem__"):
        text = _slice(
            column, arguments.get("key", slice(arguments.get("start"), arguments.get("stop"), arguments.get("step")))
        )
    else:
        condition = _search(name, column, arguments)
        if "na" not in arguments:
            return boolean(condition, column.may_be_null, dtype)
        require(type(arguments["na"]) is bool, f"str.{name} with this na")
        return Column(f"({condition} IS {'NOT FALSE' if arguments['na'] else 'TRUE'})", dtype, may_be_null=False)
    return Column(text, dtype, column.may_be_null)


def _slice(column: Column, key: Any) -> str:
    require(isinstance(key, slice) and key.step is None, "this slice of strings")
    start, stop = key.start or 0, key.stop
    require(all(type(end) is int and 0 <= end < 2**31 for end in (start, stop or 0)), "this slice of strings")
    length = "" if stop is None else f", {max(stop - start, 0)}"
    return f"substr({column.sql}, {start + 1}{length})"


def _search(name: str, column: Column, arguments: Mapping[str, Any]) -> str:
    pattern = arguments["pat"]
    is_supported = type(pattern) is str and arguments.get("case", True) is True and not arguments.get("flags")
    require(is_supported, f"str.{name} with these arguments")
    if name != "match" and (name != "contains" or not arguments.get("regex", True) or pattern.isalnum()):
        # The engine rewrites `starts_with` to LIKE, where a backslash is an escape.
        require("\\" not in pattern, f"str.{name} with a backslash")
        return f"{_SEARCHES[name]}({column.sql}, {sql.string(pattern)})"
    choices = pattern.split("|") if name == "contains" else [pattern]
    require(
        all(map(_PORTABLE_PATTERN.fullmatch, choices)),
        Reason("a regular expression that libraries may read differently", Code.REGULAR_EXPRESSION),
    )
    # The engine simplifies `.*` to a test that is never NULL.
    require(
        not re.match(pattern, ""), Reason("a regular expression that matches every string", Code.REGULAR_EXPRESSION)
    )
    return f"({column.sql} ~ {sql.string('^' + pattern.lstrip('^') if name == 'match' else pattern)})"
