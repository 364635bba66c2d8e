"""Rules for group-by aggregations and `drop_duplicates`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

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
    AggregationScope,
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

GROUPINGS: Final = (
    "groupby.Sum",
    "groupby.Mean",
    "groupby.Min",
    "groupby.Max",
    "groupby.Count",
    "groupby.Size",
    "groupby.NUnique",
    "groupby.Var",
    "groupby.Std",
    "groupby.Median",
    "groupby.First",
    "groupby.Last",
    "groupby.IdxMin",
    "groupby.IdxMax",
    "groupby.GroupbyAggregation",
)
_SUPPORTED_KEYWORDS: Final = {("numeric_only", True), ("numeric_only", False), ("skipna", True)}
"""The keyword arguments, with their values, that Dask may pass on to pandas' aggregation methods."""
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


class _OutputSpec(NamedTuple):
    """One output column of a grouping, as Dask describes it."""

    function: Any
    """The name of an aggregate, or a callable or `Aggregation` that was given to `agg`."""
    input_label: Any


class _Aggregation(NamedTuple):
    """One output column of a grouping, with its translated input."""

    function: Any
    column: Value


@rule(*GROUPINGS)
def _group_by(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    frame = translate.input(expr.frame)
    _require_supported_arguments(options)
    is_shuffled = may_shuffle(translate, expr, frame)
    keys = merge_key_categories(translate, expr, frame, group_keys(translate, expr, frame), is_shuffled)
    require(
        options["observed"] or all(key.kind is not Kind.CATEGORY for key in keys),
        Reason("observed=False", Code.UNOBSERVED_GROUPS),
    )

    # The keys replace the index, so the labels of the rows become their last column, for `idxmin` and `idxmax`.
    labels = frame.index[0] if len(frame.index) == 1 else UnsupportedColumn("labels with several levels")
    rows = with_group_keys(translate, replace(frame, columns=(*frame.columns, labels)), keys)
    column_by_label = dict(zip(labels_of(expr.frame._meta), rows.columns[:-1], strict=True))
    aggregations = _list_aggregations(expr, column_by_label)
    has_median = any(aggregation.function == "median" for aggregation in aggregations)
    scope = AggregationScope.WHOLE_GROUPS if has_median else AggregationScope.PARTIAL_GROUPS
    values = []
    for function, column in aggregations:
        translate_aggregate = partial(_translate_aggregate, function, scope, rows)
        values.append(try_translate(translate_aggregate, column))

    layout = group_layout(translate, expr, rows)
    groups = group_rows(translate, expr, rows, layout, values, drops_missing=options["dropna"] is not False)
    order = _order_of_groups(expr, groups, keys, options.get("sort"))
    groups = replace(groups, order=tuple(map(SortKey, order)))
    for number, (function, column) in enumerate(aggregations):
        if function == "sum" and isinstance(column, Column) and may_widen_sum(column.dtype):
            groups = _check_width_of_sums(translate, groups, number, column.dtype)
    return groups


def _require_supported_arguments(options: dict[str, Any]) -> None:
    keywords: set[tuple[str, Any]] = set()
    for parameter in ("chunk_kwargs", "aggregate_kwargs", "kwargs"):
        given = options.get(parameter) or {}
        keywords.update(given.items())
    # SQL has only the variance of a population and that of a sample.
    is_supported = keywords <= _SUPPORTED_KEYWORDS and options.get("ddof", 1) in (0, 1)
    require(is_supported, "a groupby with these arguments")


def _order_of_groups(expr: Expr, groups: Frame, keys: list[Column], sort: bool | None) -> Sequence[Value]:
    """The values by which Dask's tasks order the groups. By default, they sort by the keys within each partition."""
    if sort is False:
        reason = Reason("the order of groups with sort=False", Code.UNSORTED_GROUPS)
        return [UnsupportedColumn(reason, has_no_fallback=True)]
    if not has_sortable_keys(expr) or not _object_keys_are_strings(expr, keys):
        return [unsupported_layout("the order of groups whose keys are objects in Dask's meta")]
    if groups.partition and not sort:
        return [groups.partition, *groups.index]
    return groups.index


def _object_keys_are_strings(expr: Expr, keys: list[Column]) -> bool:
    """True if each key that `meta` declares as `object` really is a string. Dask would hash any other such key
    differently than its real dtype implies."""
    for declared_dtype, key in zip(index_dtypes(expr._meta.index), keys, strict=True):
        if declared_dtype == np.dtype(object) and key.kind is not Kind.STRING:
            return False
    return True


def group_keys(translate: Translator, expr: Expr, frame: Frame) -> list[Value]:
    """Translates the keys of a `groupby`. `frame` is the translation of its input."""
    meta = expr.frame._meta
    keys = []
    for by in expr.by:
        if is_expr(by):
            keys.append(_translate_series_key(translate, expr, frame, by))
        else:
            keys.append(lookup(frame, meta, by))
    return keys


def picks_rows(expr: Expr) -> bool:
    """True for a grouping with a function that depends on the order of the rows."""
    if operation_of(expr) == "groupby.GroupbyAggregation":
        return any(function in ("first", "last") for _, function, _ in expr.spec)
    return operation_of(expr) in ("groupby.First", "groupby.Last", "groupby.IdxMin", "groupby.IdxMax")


def _translate_series_key(translate: Translator, expr: Expr, frame: Frame, by: Expr) -> Value:
    """Translates a key that is given as a series, as in `df.groupby(df.x % 2)`."""
    key = translate(by)
    is_aligned = by.ndim == 1 and key.relation == frame.relation and key.includes(translate(expr.frame))
    require(is_aligned, "a groupby by a series of other rows")
    return key.columns[0]


def _list_aggregations(expr: Expr, column_by_label: dict[Any, Value]) -> list[_Aggregation]:
    """Returns the function and the input of each output column."""
    method = operation_of(expr).removeprefix("groupby.").lower()
    if method == "size" and expr.frame.ndim == 2 and expr._meta.name is None:
        # `df.groupby(keys).size()` reads no column.
        return [_Aggregation(method, ROW_COUNT)]
    if options_of(expr).get("ddof") == 0:
        method = f"population {method}"

    if method == "groupbyaggregation":
        outputs = _list_outputs_of_agg(expr)
    else:
        outputs = [_OutputSpec(method, label) for label in labels_of(expr._meta)]
    if expr.frame.ndim == 1:
        series_name = expr.frame._meta.name
        outputs = [_OutputSpec(output.function, series_name) for output in outputs]
    require(all(output.input_label in column_by_label for output in outputs), "a groupby of these columns")

    # With a median, Dask does not replace callables by its own aggregates: pandas itself calls them.
    has_median = any(output.function in ("median", np.median) for output in outputs)
    function_names = {} if has_median else _FUNCTION_NAMES
    aggregations = []
    for function, label in outputs:
        aggregations.append(_Aggregation(function_names.get(function, function), column_by_label[label]))
    return aggregations


def _list_outputs_of_agg(expr: Expr) -> list[_OutputSpec]:
    """Returns the outputs of `agg` in the order of the result's columns. Dask's `spec` has a different order."""
    output_by_label = {}
    for result_label, function, input_label in expr.spec:
        output_by_label[result_label] = _OutputSpec(function, input_label)
    if expr._meta.ndim == 1:
        return list(output_by_label.values())

    selected = expr.operand("_slice")
    if expr.frame.ndim == 2 and is_scalar(selected) and expr._meta.columns.nlevels == 1:
        # For `df.groupby(keys)["x"].agg(["sum"])`, `spec` has the label `("x", "sum")`, and the result only `"sum"`.
        for result_label, output in list(output_by_label.items()):
            if isinstance(result_label, tuple) and result_label[:-1] == (selected,):
                output_by_label[result_label[1]] = output
    labels = labels_of(expr._meta)
    require(output_by_label.keys() >= set(labels), "agg with these columns")
    return [output_by_label[label] for label in labels]


def _translate_aggregate(function: Any, scope: AggregationScope, rows: Frame, column: Column) -> Column:
    require(type(function) is str, Reason("an aggregation by a function", Code.AGGREGATION_BY_FUNCTION))
    if function in ("first", "last"):
        require(scope is AggregationScope.PARTIAL_GROUPS, Reason(f"{function} beside a median", Code.BESIDE_MEDIAN))
        return first_or_last(function, rows, column)
    if function in ("idxmin", "idxmax"):
        text = f"{function} by group of several partitions, of which Dask uses only the first"
        require(rows.npartitions == 1, Reason(text, Code.EXTREME_BY_GROUP))
        row_labels = require_column(rows.columns[-1])
        return label_of_extreme(function, rows, row_labels, column)
    return aggregate(function, scope, column)


def _check_width_of_sums(translate: Translator, groups: Frame, number: int, dtype: Dtype) -> Frame:
    """Chooses the dtype of column `number`, which has the sums of narrow integers of this dtype.

    pandas widens them only if some sum needs it. The first plan assumes that one does, and registers a query that looks
    for it. If the query finds none, the next plan casts the sums back.
    """
    sums = require_column(groups.columns[number])
    sums_id = f"column {number} of {groups.origin}"
    if sums_id in translate.findings.fully_matched:
        sums = cast(sums, dtype)
    else:
        check_name = translate.ctes.new_name("gaps")
        limits = np.iinfo(getattr(dtype, "numpy_dtype", dtype))
        is_wide = f"{sums.sql} NOT BETWEEN {limits.min} AND {limits.max}"
        check_query = f"SELECT 1 AS one {groups.from_clause([is_wide])} LIMIT 1"
        translate.unmatched_checks[check_name] = (sums_id, check_query)
        # The check runs only if its name occurs in the final SQL, that is, if the result needs this column.
        sums = replace(sums, sql=f"({sums.sql} /* {check_name} */)")
    columns = list(groups.columns)
    columns[number] = sums
    groups = replace(groups, columns=tuple(columns))
    partition = unsupported_layout(f"sums of {dtype}, whose dtype differs by partition")
    return groups.partitioned(partition, groups.npartitions, groups.shuffle)


@rule("DropDuplicates", "Unique")
def _distinct(translate: Translator, expr: Expr) -> Frame:
    """Groups the rows by the compared columns. Each group has the position and the labels of the row that is kept."""
    options = options_of(expr)
    frame = translate.input(expr.frame)
    labels = labels_of(expr.frame._meta)
    subset = options.get("subset")
    key_labels = labels if subset is None else as_list(subset)
    column_by_label = dict(zip(labels, frame.columns, strict=True))
    require(isinstance(subset, (list, str, type(None))) and column_by_label.keys() >= set(key_labels), "this subset")
    keep = options.get("keep", "first")
    require(keep in ("first", "last"), "drop_duplicates with this keep")

    rows = replace(frame, columns=(position(frame), *frame.index))
    rows = with_group_keys(translate, rows, [column_by_label[label] for label in key_labels])
    row_position = rows.columns[0]
    value_of_kept_row = partial(_value_of_kept_row, keep == "last")
    kept_values = [try_translate(value_of_kept_row, row_position, column) for column in rows.columns]
    layout = group_layout(translate, expr, rows)
    groups = group_rows(translate, expr, rows, layout, kept_values, drops_missing=False)

    kept_position, *kept_index = groups.columns
    key_by_label = dict(zip(key_labels, groups.index, strict=True))
    non_key_column = UnsupportedColumn("the first of duplicate rows")
    distinct = replace(
        groups,
        columns=tuple(key_by_label.get(label, non_key_column) for label in labels),
        index=tuple(kept_index),
        order=(*groups.order, SortKey(kept_position)),
    )
    # `unique` has no such parameter, and always gives new labels.
    if not options.get("ignore_index", True):
        return distinct
    # One pandas call handles each bucket of the shuffle, so the labels restart with each.
    buckets = [key.value for key in groups.order]
    return translate.number_rows(expr, distinct, within=buckets)


def _value_of_kept_row(keeps_last: bool, row_position: Column, column: Column) -> Column:
    """Returns an aggregate that gives the column's value in the first or last row of a group."""
    if column.sql == row_position.sql:
        function = "max" if keeps_last else "min"
        return Column(f"{function}({row_position.sql})", INT64, may_be_null=False)
    direction = " DESC" if keeps_last else ""
    text = f"first_value({column.sql} ORDER BY {row_position.sql}{direction})"
    return Column(text, column.dtype, column.may_be_null, column.may_be_nan)
