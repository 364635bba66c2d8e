"""Rules for `value_counts` of a series, and of its groups."""

from __future__ import annotations

from dataclasses import replace

from starling._frames.checks import pandas_quirks
from starling._frames.decline import (
    Code,
    Reason,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import FLOAT64, INT64, Kind
from starling._frames.expressions import Expr, options_of
from starling._frames.translate.aggregate_functions import ROW_COUNT
from starling._frames.translate.categories import counted_categories
from starling._frames.translate.column import Column, cast, dtype_in_pandas, require_column
from starling._frames.translate.frame import Frame, SortKey
from starling._frames.translate.group_layout import group_layout, may_shuffle
from starling._frames.translate.grouping import group_rows, with_group_keys
from starling._frames.translate.rules.aggregates import group_keys
from starling._frames.translate.translator import Translator, lookup, rule


@rule("ValueCounts")
def _value_counts(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    require(expr.frame.ndim == 1, "value_counts of a frame")
    column = counted_categories(expr, frame, may_shuffle(translate, expr, frame))
    rows, counts = with_group_keys(translate, frame, [column]), ROW_COUNT
    if column.kind is Kind.CATEGORY:
        rows, counts = _with_all_categories(translate, expr, rows)
    counts = replace(counts, dtype=dtype_in_pandas(lambda series: series.value_counts(), column))
    layout = group_layout(translate, expr, rows)
    groups = group_rows(translate, expr, rows, layout, [counts], options["dropna"] is not False)
    groups = replace(groups, order=_order_of_counts(translate, expr, groups))
    return _normalize(translate, groups) if options["normalize"] else groups


def _with_all_categories(translate: Translator, expr: Expr, rows: Frame) -> tuple[Frame, Column]:
    """Partial counts with a 0 for each category, since pandas also lists the unused ones, and their aggregate."""
    translate.require_unchanged("value_counts of categories")
    # Without a shuffle, each partition would list all categories.
    require(rows.npartitions == 1 or expr.need_to_shuffle, "value_counts of categories that are already shuffled")
    key = require_column(rows.index[0])
    selects = [
        ([key.sql, ROW_COUNT.sql], f"{rows.from_clause()} GROUP BY {key.sql}"),
        (["value", "0"], f"FROM range({len(key.dtype.categories)})"),
    ]
    cte = translate.ctes.add(selects, is_costly=False, is_nondeterministic=False)
    code, count = cte.columns
    partial_counts = replace(rows, relation=cte.name, index=(Column(code, key.dtype, key.may_be_null),))
    return partial_counts, Column(f"sum({count})", INT64, may_be_null=False)


def _order_of_counts(translate: Translator, expr: Expr, groups: Frame) -> tuple[SortKey, ...]:
    # Unlike pandas, Dask sorts by the counts only if it is asked to.
    if not expr.operand("sort"):
        return (*groups.order, SortKey(groups.index[0]))
    if pandas_quirks.RANKS_BY_QUICKSORT:
        return (SortKey(unsupported_layout(Reason("the order of equal counts before pandas 3", Code.OLD_PANDAS))),)
    translate.require_unchanged("sorted value_counts")
    return (*groups.order, SortKey(groups.columns[0], expr.operand("ascending")), SortKey(groups.index[0]))


def _normalize(translate: Translator, groups: Frame) -> Frame:
    translate.require_unchanged("normalized value_counts")
    counts = require_column(groups.columns[0])
    dtype = dtype_in_pandas(lambda series: series / series.sum(), counts)
    # The total is 0 if all categories are unused.
    text = f"({cast(counts, FLOAT64).sql} / nullif(sum({counts.sql}) OVER (), 0))"
    may_be_null = require_column(groups.index[0]).kind is Kind.CATEGORY
    return translate.select(replace(groups, columns=(Column(text, dtype, may_be_null),)))


@rule("groupby.ValueCounts")
def _value_counts_by_group(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.input(expr.frame)
    is_supported = options["dropna"] is not False and options["sort"] is not False
    require(is_supported and not options["chunk_kwargs"], "value_counts of groups with these arguments")
    value = frame.columns[0] if expr.frame.ndim == 1 else lookup(frame, expr.frame._meta, options["_slice"])
    keys = [require_column(key) for key in (*group_keys(translate, expr, frame), value)]
    require(all(key.kind is not Kind.CATEGORY for key in keys), "value_counts of groups with categoricals")
    require(len({key.sql for key in keys}) == len(keys), "value_counts of a group key")
    rows = with_group_keys(translate, frame, keys)
    layout = group_layout(translate, expr, rows)
    require(not layout.order, "value_counts of groups in several partitions")
    dtype = dtype_in_pandas(lambda series: series.groupby([0]).value_counts(), keys[-1])
    groups = group_rows(translate, expr, rows, layout, [replace(ROW_COUNT, dtype=dtype)], drops_missing=True)
    return replace(groups, order=tuple(map(SortKey, groups.index)))
