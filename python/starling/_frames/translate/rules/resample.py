"""The rule for `resample`: a grouping by the number of each row's bin, with the empty bins filled in."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import pandas as pd

from starling._frames.decline import (
    Code,
    Decline,
    Reason,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import INT64, Dtype, Kind, is_numpy, labels_of
from starling._frames.expressions import Expr, divisions_of, operation_of, options_of
from starling._frames.translate.aggregate_functions import ROW_COUNT, AggregationScope, aggregate, first_or_last
from starling._frames.translate.column import Column, Value, cast_to, literal, require_column, try_translate
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.translator import Translator, rule

RESAMPLINGS: Final = tuple(
    f"Resample{name}"
    for name in ("Sum", "Count", "Size", "NUnique", "Mean", "Median", "Min", "Max", "First", "Last", "Var", "Std")
)
_FILLED_WITH_ZERO: Final = ("sum", "count", "size", "nunique")
_MONTHS: Final = {"MS": 1, "ME": 1, "QS-JAN": 3, "QE-DEC": 3, "YS-JAN": 12, "YE-DEC": 12}
_DAY_NS: Final = 86_400 * 10**9
_EPOCH_WEEKDAY: Final = 3


class _Bins(NamedTuple):
    """Two functions on SQL, for consecutively numbered bins."""

    number: Callable[[str], str]
    """From a time to the number of its bin."""
    label: Callable[[str], str]
    """From that number to the bin's label, in the unit of the times."""


@rule(*RESAMPLINGS)
def _resample(translate: Translator, expr: Expr) -> Frame:
    options, name = options_of(expr), operation_of(expr).removeprefix("Resample").lower()
    arguments = [*(options["kwargs"] or {}).values(), *options["how_args"], *(options["how_kwargs"] or {}).values()]
    require(all(argument is None for argument in arguments), "resample with these arguments")
    rows = translate.select(translate.input(expr.frame))
    time = require_column(rows.index[0])
    require(time.kind is Kind.TIMESTAMP and is_numpy(time.dtype), f"resample of {time.dtype}")
    bins = _bins(pd.tseries.frequencies.to_offset(options["rule"]), time.dtype)
    values: list[Value] = [ROW_COUNT]
    if name != "size":
        require(labels_of(expr._meta) == labels_of(expr.frame._meta), "resample of these columns")
        # Known divisions do not imply sorted partitions, and pandas takes the first and last row by time.
        by_time = replace(rows, order=(SortKey(time), *rows.order))
        values = [try_translate(partial(_aggregate, name, by_time), value) for value in rows.columns]
    number = bins.number(time.sql)
    if time.may_be_null:
        # NaT disturbs Dask's divisions, so it fails the query (division by zero).
        number = f"({number} + 1 / CAST({time.sql} IS NOT NULL AS BIGINT) - 1)"
    groups = Frame(None, tuple(values), index=(Column(number, INT64, may_be_null=False),))
    # Both the range of the bins and their values read the groups, which are therefore stored.
    groups = translate.select(
        groups, f"{rows.from_clause()} GROUP BY {number}", is_costly=True, is_nondeterministic=True
    )

    number = require_column(groups.index[0]).sql
    series = Frame(
        None,
        tuple(try_translate(partial(_fill_empty_bin, name), value) for value in groups.columns),
        index=(Column(cast_to(bins.label("bin"), time.dtype), time.dtype, may_be_null=False),),
        order=(SortKey(Column("bin", INT64, may_be_null=False)),),
        origin=expr._name,
    )
    tail = f"FROM ({_all_bins(expr, groups, bins)}) AS bins LEFT JOIN {groups.relation} ON bin = {number}"
    return translate.select(series, tail).partitioned(
        unsupported_layout("the partitions of resample"), rows.npartitions + 1
    )


def _bins(offset: pd.DateOffset, dtype: Dtype) -> _Bins:
    tick = int(pd.Timedelta(1, np.datetime_data(dtype)[0]).value)
    day = _DAY_NS // tick

    def floor(time: str, step: int) -> str:
        ticks = f"arrow_cast({time}, 'Int64')"
        return f"({ticks} / {step} - CAST({ticks} % {step} < 0 AS BIGINT))"

    if isinstance(offset, (pd.offsets.Tick, pd.offsets.Day)):
        length = int(offset.nanos)
        # Otherwise the bins depend on the first day, and so in Dask on the partitions.
        if offset.n > 0 and not _DAY_NS % length and not length % tick:
            step = length // tick
            return _Bins(lambda time: floor(time, step), lambda number: f"({number} * {step})")
    elif type(offset) is pd.offsets.Week and offset.n == 1 and offset.weekday is not None:
        end = (offset.weekday - _EPOCH_WEEKDAY) % 7
        return _Bins(
            lambda time: f"CAST(ceil(({floor(time, day)} - {end}) / CAST(7 AS DOUBLE)) AS BIGINT)",
            lambda number: f"(({number} * 7 + {end}) * {day})",
        )
    elif months := _MONTHS.get(offset.freqstr):
        return _Bins(partial(_month_bin, months), partial(_month_label, months, offset.freqstr[1] == "E", day))
    raise Decline(f"resample by {offset.freqstr}")


def _month_bin(months: int, time: str) -> str:
    return f"(CAST(date_part('year', {time}) * 12 + date_part('month', {time}) - 1 AS BIGINT) / {months})"


def _month_label(months: int, is_last_day: bool, day: int, number: str) -> str:
    month = f"CAST(({number} + {int(is_last_day)}) * {months} AS INT)"
    first_day = f"CAST(CAST(make_date({month} / 12, {month} % 12 + 1, 1) AS INT) AS BIGINT)"
    return f"(({first_day} - {int(is_last_day)}) * {day})"


def _all_bins(expr: Expr, groups: Frame, bins: _Bins) -> str:
    """A `SELECT` of the bins between Dask's first and last division."""
    if (divisions := divisions_of(expr.frame)) is not None:
        first, last = (bins.number(cast_to(literal(divisions[i]).sql, expr._meta.index.dtype)) for i in (0, -1))
        return f"SELECT unnest(range({first}, {last} + 1)) AS bin"
    # The divisions of `set_index` begin and end with the extremes of its rows, of which no filter may drop any.
    source = expr.frame
    while operation_of(source) in ("Projection", "Assign", "Drop", "RenameFrame", "AsType", "Fillna", "ToFrame"):
        source = source.frame
    require(
        operation_of(source) == "SetIndex",
        Reason("resample with other steps between it and set_index", Code.STEPS_BEFORE_RESAMPLE),
    )
    require(source.operand("user_divisions") is None, "resample after set_index with divisions")
    number = require_column(groups.index[0]).sql
    return f"SELECT unnest(range(min({number}), max({number}) + 1)) AS bin {groups.from_clause()}"


def _aggregate(name: str, rows: Frame, column: Column) -> Column:
    # The dtype of other integers depends on whether a bin is empty, or a sum is large.
    is_float = column.kind is Kind.FLOAT or name in ("mean", "median", "var", "std", "count", "nunique")
    is_supported = is_float or (name == "sum" and (column.kind is Kind.BOOLEAN or column.dtype == INT64))
    require(is_numpy(column.dtype) and is_supported, f"resample with {name} of {column.dtype}")
    if name in ("first", "last"):
        return first_or_last(name, rows, column)
    return aggregate(name, AggregationScope.WHOLE_GROUPS, column)


def _fill_empty_bin(name: str, column: Column) -> Column:
    if name in _FILLED_WITH_ZERO:
        return replace(column, sql=f"coalesce({column.sql}, {cast_to('0', column.dtype)})")
    return replace(column, may_be_null=True)


def index_frequency(frame: Frame, exprs: list[Expr]) -> pd.DateOffset | None:
    """The `freq` of a frame's index, if its rows come from a `resample` among these expressions."""
    origin = next((expr for expr in exprs if expr._name == frame.origin), None)
    if origin is None or operation_of(origin) not in RESAMPLINGS:
        return None
    has_bins = getattr(frame.index[0], "kind", None) is Kind.TIMESTAMP
    return pd.tseries.frequencies.to_offset(origin.operand("rule")) if has_bins else None
