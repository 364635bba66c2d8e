"""Rules for group-by aggregations and `drop_duplicates`."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np
from pandas.api.types import is_scalar

from starling._frames.decline import (
    Code,
    Reason,
    UnsupportedColumn,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import INT64, Dtype, Kind, index_dtypes, labels_of
from starling._frames.expressions import Expr, as_list, is_expr, operation_of, options_of
from starling._frames.task_order import has_sortable_keys
from starling._frames.translate.aggregate_functions import (
    ROW_COUNT,
    Scope,
    aggregate,
    first_or_last,
    label_of_extreme,
    may_widen_sum,
)
from starling._frames.translate.categories import merge_key_categories
from starling._frames.translate.column import Column, Value, cast, require_column, try_translate
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.group_layout import group_layout, may_shuffle
from starling._frames.translate.grouping import group_rows, with_group_keys
from starling._frames.translate.partitioning import position
from starling._frames.translate.translator import Translator, lookup, rule

GROUPINGS: Final = tuple(
    f"groupby.{name}"
    for name in (
        *("Sum", "Mean", "Min", "Max", "Count", "Size", "NUnique", "Var", "Std", "Median"),
        *("First", "Last", "IdxMin", "IdxMax", "GroupbyAggregation"),
    )
)
_FUNCTION_NAMES: Final[dict[Any, str]] = {
    np.sum: "sum",
    np.mean: "mean",
    np.min: "min",
    np.max: "max",
    sum: "sum",
    min: "min",
    max: "max",
}
"""Dask replaces these arguments of `agg` with its aggregates of the same names."""


@rule(*GROUPINGS)
def _group_by(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    extras = {
        item for name in ("chunk_kwargs", "aggregate_kwargs", "kwargs") for item in (options.get(name) or {}).items()
    }
    is_supported = extras <= {("numeric_only", True), ("numeric_only", False), ("skipna", True)}
    require(is_supported and options.get("ddof", 1) in (0, 1), "a grouping with these arguments")
    is_shuffled = may_shuffle(translate, expr, frame)
    keys = merge_key_categories(translate, expr, frame, group_keys(translate, expr, frame), is_shuffled)
    require(
        options["observed"] or all(key.kind is not Kind.CATEGORY for key in keys),
        Reason("observed=False", Code.UNOBSERVED_GROUPS),
    )
    # The labels of the rows become their last column, for `idxmin` and `idxmax`.
    labels = frame.index[0] if len(frame.index) == 1 else UnsupportedColumn("labels with several levels")
    rows = with_group_keys(translate, replace(frame, columns=(*frame.columns, labels)), keys)
    aggregations = _aggregations(expr, dict(zip(labels_of(expr.frame._meta), rows.columns[:-1], strict=True)))
    scope = Scope.WHOLE_GROUPS if any(name == "median" for name, _ in aggregations) else Scope.PARTIAL_GROUPS
    values = [try_translate(partial(_group_value, name, scope, rows), column) for name, column in aggregations]
    layout = group_layout(translate, expr, rows)
    groups = group_rows(translate, expr, rows, layout, values, options["dropna"] is not False)
    order = (*([groups.partition] if groups.partition and not options.get("sort") else []), *groups.index)
    if options.get("sort") is False:
        order = (
            UnsupportedColumn(
                Reason("the order of groups with sort=False", Code.UNSORTED_GROUPS), has_no_fallback=True
            ),
        )
    elif not has_sortable_keys(expr) or not _objects_are_strings(expr, keys):
        order = (unsupported_layout("the order of groups whose keys are objects in Dask's meta"),)
    groups = replace(groups, order=tuple(map(SortKey, order)))
    for number, (name, column) in enumerate(aggregations):
        if name == "sum" and isinstance(column, Column) and may_widen_sum(column.dtype):
            groups = _check_width_of_sums(translate, groups, number, column.dtype)
    return groups


def _objects_are_strings(expr: Expr, keys: list[Column]) -> bool:
    """Dask hashes other keys in another way if its `meta` has objects for them."""
    pairs = zip(index_dtypes(expr._meta.index), keys, strict=True)
    return all(key.kind is Kind.STRING for declared, key in pairs if declared == np.dtype(object))


def group_keys(translate: Translator, expr: Expr, frame: Frame) -> list[Value]:
    """The keys of a `groupby` over this translation of its input."""
    meta = expr.frame._meta
    return [_series_key(translate, expr, frame, by) if is_expr(by) else lookup(frame, meta, by) for by in expr.by]


def picks_rows(expr: Expr) -> bool:
    """True for a grouping with a function that depends on the order of the rows."""
    if operation_of(expr) == "groupby.GroupbyAggregation":
        return any(function in ("first", "last") for _, function, _ in expr.spec)
    return operation_of(expr) in ("groupby.First", "groupby.Last", "groupby.IdxMin", "groupby.IdxMax")


def _series_key(translate: Translator, expr: Expr, frame: Frame, by: Expr) -> Value:
    key = translate(by)
    is_aligned = by.ndim == 1 and key.relation == frame.relation and key.includes(translate(expr.frame))
    require(is_aligned, "grouping by a series of other rows")
    return key.columns[0]


def _aggregations(expr: Expr, columns: dict[Any, Value]) -> list[tuple[Any, Value]]:
    """The function and the input of each output column."""
    name = operation_of(expr).removeprefix("groupby.").lower()
    if name == "size" and expr.frame.ndim == 2 and expr._meta.name is None:
        return [(name, ROW_COUNT)]
    name = f"population {name}" if options_of(expr).get("ddof") == 0 else name
    aggregations = (
        _agg_functions(expr) if name == "groupbyaggregation" else [(name, label) for label in labels_of(expr._meta)]
    )
    if expr.frame.ndim == 1:
        aggregations = [(function, expr.frame._meta.name) for function, _ in aggregations]
    require(all(label in columns for _, label in aggregations), "a grouping of these columns")
    # With a median, pandas itself calls the functions.
    names = {} if any(function in ("median", np.median) for function, _ in aggregations) else _FUNCTION_NAMES
    return [(names.get(function, function), columns[label]) for function, label in aggregations]


def _group_value(name: Any, scope: Scope, rows: Frame, column: Column) -> Column:
    require(type(name) is str, Reason("an aggregation by a function", Code.AGGREGATION_BY_FUNCTION))
    if name in ("first", "last"):
        require(scope is Scope.PARTIAL_GROUPS, Reason(f"{name} beside a median", Code.BESIDE_MEDIAN))
        return first_or_last(name, rows, column)
    if name in ("idxmin", "idxmax"):
        require(
            rows.npartitions == 1,
            Reason(f"{name} by group of several partitions, of which Dask uses only the first", Code.EXTREME_BY_GROUP),
        )
        return label_of_extreme(name, rows, require_column(rows.columns[-1]), column)
    return aggregate(name, scope, column)


def _check_width_of_sums(translate: Translator, groups: Frame, number: int, dtype: Dtype) -> Frame:
    """pandas widens narrow integers only if a sum needs it. This assumes that one does, and registers a query that
    checks the assumption."""
    sums, sums_id = require_column(groups.columns[number]), f"column {number} of {groups.origin}"
    if sums_id in translate.findings.fully_matched:
        sums = cast(sums, dtype)
    else:
        check, limits = translate.ctes.new_name("gaps"), np.iinfo(getattr(dtype, "numpy_dtype", dtype))
        is_wide = f"{sums.sql} NOT BETWEEN {limits.min} AND {limits.max}"
        translate.unmatched_checks[check] = sums_id, f"SELECT 1 AS one {groups.from_clause([is_wide])} LIMIT 1"
        sums = replace(sums, sql=f"({sums.sql} /* {check} */)")
    groups = replace(groups, columns=(*groups.columns[:number], sums, *groups.columns[number + 1 :]))
    return groups.partitioned(
        unsupported_layout(f"sums of {dtype}, whose dtype differs by partition"), groups.npartitions, groups.shuffle
    )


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


@rule("DropDuplicates", "Unique")
def _distinct(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    labels, subset = labels_of(expr.frame._meta), options.get("subset")
    key_labels = labels if subset is None else as_list(subset)
    by_label = dict(zip(labels, frame.columns, strict=True))
    require(isinstance(subset, (list, str, type(None))) and by_label.keys() >= set(key_labels), "this subset")
    require(options.get("keep", "first") in ("first", "last"), "drop_duplicates with this keep")
    frame = with_group_keys(
        translate, replace(frame, columns=(position(frame), *frame.index)), [by_label[item] for item in key_labels]
    )
    survivors = [
        try_translate(partial(_first_or_last_value, options.get("keep") == "last"), frame.columns[0], item)
        for item in frame.columns
    ]
    groups = group_rows(translate, expr, frame, group_layout(translate, expr, frame), survivors, drops_missing=False)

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
