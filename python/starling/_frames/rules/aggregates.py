"""Rules for reductions, group-by aggregations and `drop_duplicates`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from pandas.api.types import is_scalar

from starling._frames import operators, pandas_quirks
from starling._frames.column import Column, Value, cast, cast_to, dtype_in_pandas, require_column, try_translate
from starling._frames.decline import UnsupportedColumn, require, unsupported_layout
from starling._frames.dtypes import FLOAT64, INT64, NUMBERS, Kind, is_nullable_float, is_numpy, labels_of
from starling._frames.expressions import Expr, as_list, is_expr, operation_of, options_of
from starling._frames.frame import Frame, SortKey
from starling._frames.group_layout import group_layout
from starling._frames.partitioning import position
from starling._frames.translator import Translator, lookup, rule

REDUCTIONS: Final = ("Sum", "Mean", "Min", "Max", "Count", "Var", "Any", "All")
GROUPINGS: Final = tuple(
    f"groupby.{name}"
    for name in ("Sum", "Mean", "Min", "Max", "Count", "Size", "NUnique", "Var", "Std", "Median", "GroupbyAggregation")
)
_FLOAT_AGGREGATES: Final = {"mean": "avg", "std": "stddev", "var": "var", "median": "median"}
_ROW_COUNT: Final = Column("count(*)", INT64, may_be_null=False)


def _aggregate(name: Any, is_grouped: bool, is_holistic: bool, column: Column) -> Column:
    """`is_holistic` is true if Dask aggregates whole groups at once, and does not combine partial results."""
    require(type(name) is str, "an aggregation by a function")
    reason = f"{name} of {column.dtype}"
    if name in ("count", "size", "nunique"):
        return _count(name, is_grouped, column)
    if name in ("min", "max"):
        require(column.kind is not Kind.CATEGORY and (is_grouped or is_numpy(column.dtype)), reason)
        return Column(f"{name}({column.without_nan})", column.dtype, column.may_be_missing or not is_grouped)
    if name in ("any", "all"):
        require(column.kind is Kind.BOOLEAN and is_numpy(column.dtype), reason)
        text = f"(bool_or({column.sql}) IS TRUE)" if name == "any" else f"(bool_and({column.sql}) IS NOT FALSE)"
        return Column(text, column.dtype, may_be_null=False)
    require(column.kind in (*NUMBERS, Kind.BOOLEAN), reason)
    if name == "sum" and column.kind is not Kind.FLOAT:
        return _integer_sum(is_grouped, column)
    require(is_numpy(column.dtype) and name in ("sum", *_FLOAT_AGGREGATES), reason)
    values = cast(column, FLOAT64).without_nan
    text = f"coalesce(sum({values}), 0)" if name == "sum" else f"{_FLOAT_AGGREGATES[name]}({values})"
    result = Column(text, FLOAT64, may_be_null=name != "sum", may_be_nan=True)
    # Dask divides sums by counts, which gives float64.
    keeps_width = column.kind is Kind.FLOAT and (is_holistic or name in ("sum", "median"))
    return cast(result, column.dtype) if keeps_width else result


def _count(name: str, is_grouped: bool, column: Column) -> Column:
    # In a groupby, pandas returns nullable integer counts for some extension dtypes.
    is_supported = not is_grouped or is_numpy(column.dtype)
    dtype = INT64 if is_supported else dtype_in_pandas(lambda series: series.groupby([0]).agg(name), column)
    # Integers from Python may contain nulls despite their meta, so count the column and not `*`.
    counted = column.null_test_sql if name == "count" else "*"
    return Column(f"count({f'DISTINCT {column.without_nan}' if name == 'nunique' else counted})", dtype, False)


def _integer_sum(is_grouped: bool, column: Column) -> Column:
    """Where pandas would wrap around or widen the dtype, the query fails and Python takes over."""
    text = f"coalesce(sum({cast(column, INT64).sql}), 0)"
    if not is_grouped or (column.kind is Kind.BOOLEAN and is_numpy(column.dtype)):
        return Column(text, INT64, may_be_null=False)
    require(column.kind is Kind.INTEGER and column.dtype.itemsize >= 4, f"sum of {column.dtype} by group")
    return Column(cast_to(text, column.dtype), column.dtype, may_be_null=False)


def _has_rounding_error(values: Sequence[Value]) -> bool:
    """True if the last digits of an aggregate depend on the order of the rows."""
    return any(isinstance(value, Column) and (value.may_be_nan or is_nullable_float(value.dtype)) for value in values)


def reduce_to_row(translate: Translator, expr: Expr) -> Frame:
    """Translates a reduction to a single row, with one column per reduced column."""
    translate.require_unchanged(operation_of(expr))
    options, frame = options_of(expr), translate.input(expr.frame)
    is_supported = options.get("skipna", True) and options.get("axis", 0) == 0 and options.get("ddof", 1) == 1
    require(is_supported, "a reduction with skipna, axis or ddof")
    columns = frame.columns
    if expr.frame.ndim == 2:
        columns = tuple(lookup(frame, expr.frame._meta, label) for label in reduced_labels(expr))
    values = tuple(_aggregate(operation_of(expr).lower(), False, False, require_column(column)) for column in columns)
    if expr.frame.ndim == 2:
        is_numeric = all(
            require_column(item).kind in NUMBERS and is_numpy(require_column(item).dtype) for item in columns
        )
        require(values and (is_numeric or operation_of(expr) == "Count"), "a reduction of a frame with these dtypes")
    return translate.select(
        Frame(None, values), frame.from_clause(), is_costly=True, is_nondeterministic=_has_rounding_error(values)
    )


def reduced_labels(expr: Expr) -> Any:
    """The index of the reduction of a frame."""
    meta = expr.frame._meta
    return meta.count(numeric_only=True).index if options_of(expr).get("numeric_only") else meta.columns


def _scalar(row: Frame) -> Frame:
    column = require_column(row.columns[0])
    return Frame(None, (replace(column, sql=f"(SELECT {column.sql} {row.from_clause()})", is_scalar=True),))


@rule(*REDUCTIONS)
def _reduce(translate: Translator, expr: Expr) -> Frame:
    require(expr.frame.ndim == 1, "further steps on the reduction of a frame")
    return _scalar(reduce_to_row(translate, expr))


@rule("Len", "Size")
def _count_rows(translate: Translator, expr: Expr) -> Frame:
    require(operation_of(expr) == "Len" or expr.frame.ndim == 1, "the size of a frame")
    rows = expr.frame.frame if operation_of(expr.frame) == "Index" else expr.frame
    return _scalar(translate.select(Frame(None, (_ROW_COUNT,)), translate.input(rows).from_clause(), is_costly=True))


def _group(translate: Translator, expr: Expr, frame: Frame, values: Sequence[Value], drops_missing: bool) -> Frame:
    """Adds a `GROUP BY` to a frame from :func:`_with_group_keys`. The group keys become the index.

    The result is ordered only by shuffle bucket (see :func:`group_layout`). Callers add the order within a bucket.
    """
    keys = [require_column(key) for key in frame.index]
    not_null_filters = [operators.is_present(key).sql for key in keys if drops_missing and key.may_be_null]
    index = tuple(Column(key.sql, key.dtype, key.may_be_null and not drops_missing) for key in keys)
    groups = replace(group_layout(translate, expr, frame), columns=tuple(values), index=index, origin=expr._name)
    tail = f"{frame.from_clause(not_null_filters)} GROUP BY {', '.join(dict.fromkeys(key.sql for key in keys))}"
    return translate.select(groups, tail, is_costly=True, is_nondeterministic=_has_rounding_error(values))


def _with_group_keys(translate: Translator, frame: Frame, keys: Sequence[Value]) -> Frame:
    """Wraps the frame in a new CTE, with the group keys as its index."""
    require(keys, "grouping without keys")
    index = tuple(Column(key.without_nan, key.dtype, key.may_be_missing) for key in map(require_column, keys))
    return translate.select(replace(frame, index=index))


@rule(*GROUPINGS)
def _group_by(translate: Translator, expr: Expr) -> Frame:
    options, meta = options_of(expr), expr.frame._meta
    extras = {name for item in ("chunk_kwargs", "aggregate_kwargs", "kwargs") for name in options.get(item) or ()}
    require(extras <= {"numeric_only"} and options.get("ddof", 1) == 1, "a grouping with these arguments")
    frame = translate.input(expr.frame)
    keys = [_series_key(translate, expr, frame, by) if is_expr(by) else lookup(frame, meta, by) for by in expr.by]
    require(options["observed"] or all(require_column(key).kind is not Kind.CATEGORY for key in keys), "observed=False")
    frame = _with_group_keys(translate, frame, keys)
    values = _group_values(expr, dict(zip(labels_of(meta), frame.columns, strict=True)))
    groups = _group(translate, expr, frame, values, options["dropna"] is not False)
    if options.get("sort") is False:
        return replace(
            groups, order=(SortKey(UnsupportedColumn("the order of groups with sort=False", has_no_fallback=True)),)
        )
    partition = [groups.partition] if groups.partition and not options.get("sort") else []
    return replace(groups, order=tuple(map(SortKey, (*partition, *groups.index))))


def _series_key(translate: Translator, expr: Expr, frame: Frame, by: Expr) -> Value:
    key = translate(by)
    is_aligned = by.ndim == 1 and key.relation == frame.relation and key.includes(translate(expr.frame))
    require(is_aligned, "grouping by a series of other rows")
    return key.columns[0]


def _group_values(expr: Expr, columns: dict[Any, Value]) -> list[Value]:
    name = operation_of(expr).removeprefix("groupby.").lower()
    if name == "size" and expr.frame.ndim == 2 and expr._meta.name is None:
        return [_ROW_COUNT]
    aggregations = (
        _agg_functions(expr) if name == "groupbyaggregation" else [(name, label) for label in labels_of(expr._meta)]
    )
    if expr.frame.ndim == 1:
        aggregations = [(function, expr.frame._meta.name) for function, _ in aggregations]
    require(all(label in columns for _, label in aggregations), "a grouping of these columns")
    is_holistic = any(function == "median" for function, _ in aggregations)
    return [
        try_translate(partial(_aggregate, function, True, is_holistic), columns[label])
        for function, label in aggregations
    ]


def _agg_functions(expr: Expr) -> list[tuple[Any, Any]]:
    """The `(function, input label)` of each output column of `agg`. Dask's `spec` lists them in a different order."""
    by_result = {result: (function, label) for result, function, label in expr.spec}
    if expr._meta.ndim == 1:
        return list(by_result.values())
    selected = expr.operand("_slice")
    if expr.frame.ndim == 2 and is_scalar(selected) and expr._meta.columns.nlevels == 1:
        # After the selection of one column, the result lacks the level with its name.
        by_result |= {result[1]: item for result, item in by_result.items() if _has_parent_label(result, selected)}
    require(by_result.keys() >= set(labels := labels_of(expr._meta)), "agg with these columns")
    return [by_result[label] for label in labels]


def _has_parent_label(result: Any, label: Any) -> bool:
    return isinstance(result, tuple) and result[:-1] == (label,)


@rule("ValueCounts")
def _value_counts(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    require(expr.frame.ndim == 1 and not options["normalize"], "value_counts with normalize")
    require(require_column(frame.columns[0]).kind is not Kind.CATEGORY, "value_counts of a categorical")
    counts = replace(
        _ROW_COUNT, dtype=dtype_in_pandas(lambda series: series.value_counts(), require_column(frame.columns[0]))
    )
    frame = _with_group_keys(translate, frame, frame.columns)
    groups = _group(translate, expr, frame, [counts], options["dropna"] is not False)
    # Unlike pandas, Dask sorts by the counts only if it is asked to.
    if not options["sort"]:
        return replace(groups, order=(*groups.order, SortKey(groups.index[0])))
    if pandas_quirks.RANKS_BY_QUICKSORT:
        return replace(groups, order=(SortKey(unsupported_layout("the order of equal counts before pandas 3")),))
    translate.require_unchanged("sorted value_counts")
    by_count = SortKey(groups.columns[0], options["ascending"])
    return replace(groups, order=(*groups.order, by_count, SortKey(groups.index[0])))


@rule("DropDuplicates", "Unique")
def _distinct(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    labels, subset = labels_of(expr.frame._meta), options.get("subset")
    key_labels = labels if subset is None else as_list(subset)
    by_label = dict(zip(labels, frame.columns, strict=True))
    require(isinstance(subset, (list, str, type(None))) and by_label.keys() >= set(key_labels), "this subset")
    require(options.get("keep", "first") in ("first", "last"), "drop_duplicates with this keep")
    frame = _with_group_keys(
        translate, replace(frame, columns=(position(frame), *frame.index)), [by_label[item] for item in key_labels]
    )
    survivors = [
        try_translate(partial(_first_or_last_value, options.get("keep") == "last"), frame.columns[0], item)
        for item in frame.columns
    ]
    groups = _group(translate, expr, frame, survivors, drops_missing=False)

    keys, non_key_column = (
        dict(zip(key_labels, groups.index, strict=True)),
        UnsupportedColumn("the first of duplicate rows"),
    )
    columns, order = (
        tuple(keys.get(label, non_key_column) for label in labels),
        (*groups.order, SortKey(groups.columns[0])),
    )
    distinct = replace(groups, columns=columns, index=groups.columns[1:], order=order)
    is_numbered = options.get("ignore_index", True)
    return translate.number_rows(expr, distinct, [key.value for key in groups.order]) if is_numbered else distinct


def _first_or_last_value(keeps_last: bool, row: Column, column: Column) -> Column:
    """An aggregate: the value in the first or last row of a group."""
    if column.sql == row.sql:
        return Column(f"{'max' if keeps_last else 'min'}({row.sql})", INT64, may_be_null=False)
    text = f"first_value({column.sql} ORDER BY {row.sql}{' DESC' * keeps_last})"
    return Column(text, column.dtype, column.may_be_null, column.may_be_nan)
