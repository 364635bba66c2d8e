"""Rules for reductions of a series to a scalar, and of a frame to a series."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

import numpy as np

from starling._frames.decline import Code, Reason, require
from starling._frames.dtypes import INT64, NUMBERS, Kind, is_numpy, kind_of
from starling._frames.expressions import REDUCTIONS, Expr, operation_of, options_of, walk
from starling._frames.translate import sql
from starling._frames.translate.aggregate_functions import (
    ROW_COUNT,
    SUMMABLE,
    AggregationScope,
    aggregate,
    has_rounding_error,
    label_of_extreme,
)
from starling._frames.translate.column import Column, cast, example_series, require_column
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.translator import Translator, lookup, rule, special_rule

_LABELS_MAX: Final = 2_000


def reduce_to_row(translate: Translator, expr: Expr) -> Frame:
    """Translates a reduction to a single row, with one column per reduced column."""
    translate.require_unchanged(operation_of(expr))
    options, frame, name = options_of(expr), translate.input(expr.frame), operation_of(expr).lower()
    is_supported = options.get("skipna", True) and options.get("axis", 0) == 0 and options.get("ddof", 1) in (0, 1)
    require(is_supported, "a reduction with skipna, axis or ddof")
    require(_is_valid_split_every(options.get("split_every")), "this split_every")
    # Dask turns the root of this variance into a duration, which shows the rounding errors as nanoseconds.
    require(name != "var" or not any(map(_converts_times, walk([expr.frame]))), "the variance of times")
    if expr.frame.ndim == 1:
        columns = [require_column(frame.columns[0])]
    else:
        # The engine refuses two aggregates whose arguments differ only in a cast, so each argument gets a name.
        frame = translate.select(frame)
        columns = [require_column(lookup(frame, expr.frame._meta, label)) for label in reduced_labels(expr)]
        # Beside numbers, the minimum of booleans is an object.
        kinds = SUMMABLE - {Kind.BOOLEAN} if name in ("min", "max") else SUMMABLE
        is_numeric = all(column.kind in kinds and is_numpy(column.dtype) for column in columns)
        require(columns and (is_numeric or name == "count"), "a reduction of a frame with these dtypes")
    name = f"population {name}" if options.get("ddof") == 0 else name
    values = tuple(aggregate(name, AggregationScope.COLUMN, column) for column in columns)
    return translate.select(
        Frame(None, values),
        frame.from_clause(),
        is_costly=True,
        is_nondeterministic=has_rounding_error(values),
        is_reduction=True,
    )


def _is_valid_split_every(split_every: object) -> bool:
    """The engine has no use for the option, but Dask raises an error for any other value."""
    return split_every is None or split_every is False or (isinstance(split_every, int) and split_every >= 2)


def _converts_times(expr: Expr) -> bool:
    return operation_of(expr) == "AsType" and expr.ndim == 1 and expr.frame._meta.dtype.kind in "mM"


def reduced_labels(expr: Expr) -> Any:
    """The index of the reduction of a frame."""
    meta = expr.frame._meta
    return meta.count(numeric_only=True).index if options_of(expr).get("numeric_only") else meta.columns


@rule(*REDUCTIONS)
def _reduce(translate: Translator, expr: Expr) -> Frame:
    row = reduce_to_row(translate, expr)
    if expr.frame.ndim == 2:
        return _transpose(translate, expr, row)
    is_extreme = operation_of(expr) in ("Min", "Max")
    return _scalar(row, is_unboxed=is_extreme and _unboxes_extremes(require_column(row.columns[0])))


def _unboxes_extremes(column: Column) -> bool:
    """If bottleneck is installed, pandas gives the extremes of some dtypes as Python's numbers."""
    return column.kind in NUMBERS and type(example_series(column.dtype).max()) in (int, float)


def _scalar(row: Frame, is_unboxed: bool = False) -> Frame:
    column = require_column(row.columns[0])
    subquery = f"(SELECT {column.sql} {row.from_clause()})"
    return Frame(None, (replace(column, sql=subquery, is_scalar=True, is_unboxed=is_unboxed),))


def _transpose(translate: Translator, expr: Expr, row: Frame) -> Frame:
    """The reduction of a frame as a series, for further steps."""
    labels, columns = reduced_labels(expr), [require_column(value) for value in row.columns]
    is_supported = kind_of(labels.dtype) is Kind.STRING and not labels.hasnans and len(labels) <= _LABELS_MAX
    require(
        is_supported, Reason("further steps on the reduction of a frame with these labels", Code.STEPS_AFTER_REDUCTION)
    )
    dtype = np.result_type(*(column.dtype for column in columns))
    cases = " ".join(f"WHEN {number} THEN {cast(column, dtype).sql}" for number, column in enumerate(columns))
    may_be_null, may_be_nan = any(it.may_be_null for it in columns), any(it.may_be_nan for it in columns)
    series = Frame(
        None,
        (Column(f"(CASE label_number {cases} END)", dtype, may_be_null, may_be_nan),),
        index=(Column("label_text", labels.dtype, may_be_null=False),),
        order=(SortKey(Column("label_number", INT64, may_be_null=False)),),
        origin=expr._name,
    )
    rows = ", ".join(f"({number}, {sql.string(label)})" for number, label in enumerate(labels))
    tail = f"{row.from_clause()} CROSS JOIN (VALUES {rows}) AS labels (label_number, label_text)"
    return translate.select(series, tail)


def _is_standard_deviation(expr: Expr) -> bool:
    options = options_of(expr)
    has_arguments = options.get("kwargs") or len(expr.operands) > len(options)
    return options.get("func") is np.sqrt and operation_of(options["frame"]) == "Var" and not has_arguments


@special_rule("MapPartitions", _is_standard_deviation)
def _standard_deviation(translate: Translator, expr: Expr) -> Frame:
    translate.require_unchanged("std")
    frame = translate(expr.frame)
    variance = require_column(frame.columns[0])
    return replace(frame, columns=(replace(variance, sql=f"sqrt({variance.sql})"),))


@rule("IdxMin", "IdxMax")
def _label_of_extreme(translate: Translator, expr: Expr) -> Frame:
    name, frame = operation_of(expr).lower(), translate.input(expr.frame)
    require(expr.frame.ndim == 1 and expr.operand("skipna"), f"{name} of a frame, or with skipna")
    frame = translate.select(frame)
    label = require_column(frame.index[0])
    is_supported = label.kind is Kind.STRING or (is_numpy(label.dtype) and label.kind is not Kind.BOOLEAN)
    require(len(frame.index) == 1 and (is_supported or _has_string_categories(label)), f"{name} with these labels")
    result = label_of_extreme(name, frame, label, require_column(frame.columns[0]))
    return _scalar(translate.select(Frame(None, (result,)), frame.from_clause(), is_costly=True))


def _has_string_categories(column: Column) -> bool:
    return column.kind is Kind.CATEGORY and column.dtype.categories.inferred_type == "string"


@rule("Len", "Size")
def _count_rows(translate: Translator, expr: Expr) -> Frame:
    rows = expr.frame.frame if operation_of(expr.frame) == "Index" else expr.frame
    count = ROW_COUNT
    if operation_of(expr) == "Size" and expr.frame.ndim == 2:
        require(len(expr.frame.columns), "the size of a frame without columns")
        count = replace(count, sql=f"({count.sql} * {len(expr.frame.columns)})")
    row = translate.select(Frame(None, (count,)), translate.input(rows).from_clause(), is_costly=True)
    return _scalar(row, is_unboxed=True)
