"""Rules for sorts, top-k, `head`, `reset_index` and `repartition`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from starling._dask_compat.expressions import Elemwise
from starling._frames.checks import pandas_quirks
from starling._frames.decline import (
    Code,
    Reason,
    UnsupportedColumn,
    require,
    unsupported_layout,
)
from starling._frames.dtypes import NUMBERS, Kind, is_narrow_integer, labels_of
from starling._frames.expressions import Expr, as_list, operation_of, options_of, walk
from starling._frames.translate.column import require_column
from starling._frames.translate.frame import Frame, Shuffle, SortKey
from starling._frames.translate.partitioning import merge_partitions
from starling._frames.translate.translator import DEPENDS_ON_SAMPLE, NEEDS_OPTIMIZER, Translator, lookup, rule


def _sort(expr: Expr, frame: Frame, keys: list[SortKey]) -> Frame:
    """A stable sort."""
    count = options_of(expr).get("npartitions") or frame.npartitions
    return replace(frame, order=(*keys, *frame.order), origin=expr._name).partitioned(DEPENDS_ON_SAMPLE, count)


def _check_tie_order(translate: Translator, expr: Expr, frame: Frame, keys: list[SortKey]) -> list[SortKey]:
    """The sort keys, or an unsupported key if ties are ordered by pandas' unstable quicksort, as in a single
    partition."""
    key = keys[0].value
    if len(keys) > 1 or isinstance(key, UnsupportedColumn) or getattr(key.dtype, "storage", None) == "pyarrow":
        return keys
    # A key that already totally orders the input has no ties.
    if all(getattr(item.value, "sql", None) == key.sql for item in frame.order):
        return keys
    if frame.npartitions == 1 or (operation_of(expr) == "SetIndex" and expr.operand("npartitions") == 1):
        return [SortKey(unsupported_layout(Reason("the order of ties in a sort of one partition", Code.TIES)))]
    return [SortKey(unsupported)] if (unsupported := translate.unknown_layout(expr.frame)) else keys


def _sort_partitions(translate: Translator, expr: Expr, frame: Frame, keys: list[SortKey]) -> Frame:
    """Like :func:`_sort`, for a full sort, as opposed to a top-k."""
    if frame.partition and getattr(keys[0].value, "may_be_missing", False):
        # Missing keys move to one end only if the patch `sort_divisions` applies, which no probe can check.
        keys = [SortKey(DEPENDS_ON_SAMPLE if translate.is_optimized else NEEDS_OPTIMIZER)]
    return _sort(expr, frame, _check_tie_order(translate, expr, frame, keys))


def _sort_keys(expr: Expr, frame: Frame, by: Any, ascending: Any, nulls_first: bool = False) -> list[SortKey]:
    values = list(frame.columns) if by is None else [lookup(frame, expr.frame._meta, item) for item in as_list(by)]
    directions = list(ascending) if isinstance(ascending, (list, tuple)) else [ascending] * len(values)
    require(values and len(directions) == len(values), "sorting with these arguments")
    if nulls_first and len(values) > 1 and any(getattr(value, "kind", None) is Kind.FLOAT for value in values):
        # pandas mixes NaN with infinity there.
        return [SortKey(unsupported_layout("a sort by several keys with NaN first"))]
    return [
        SortKey(value, bool(is_ascending), nulls_first) for value, is_ascending in zip(values, directions, strict=True)
    ]


@rule("SortValues")
def _sort_values(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(
        not any(options[name] for name in ("sort_function", "sort_function_kwargs", "options")),
        Reason("a custom sort", Code.CUSTOM_SORT),
    )
    frame = translate.select(translate.input(expr.frame))
    keys = _sort_keys(expr, frame, expr.by, expr.ascending, expr.na_position == "first")
    frame = _sort_partitions(translate, expr, frame, keys)
    if not options["ignore_index"]:
        return frame
    # Dask's optimizer drops the option before a `head`, and gathers the rows of a result before it sorts them.
    return translate.number_rows(expr, frame, [frame.partition if translate.is_optimized else NEEDS_OPTIMIZER])


@rule("SetIndex")
def _set_index(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(options["user_divisions"] is None and not options["append"], "set_index with divisions or append")
    frame = translate.select(translate.input(expr.frame))
    key = require_column(lookup(frame, expr.frame._meta, options["_other"]))
    require(key.kind is not Kind.CATEGORY, "set_index to a categorical")
    by_label = dict(zip(labels_of(expr.frame._meta), frame.columns, strict=True))
    # pandas converts narrow integers to an `int64` RangeIndex in any partition where they happen to be evenly spaced.
    label = unsupported_layout("an index of narrow integers") if is_narrow_integer(key.dtype) else key
    frame = replace(frame, columns=tuple(by_label[label] for label in labels_of(expr._meta)), index=(label,))
    return _sort_partitions(translate, expr, frame, [SortKey(key)])


def _limit(translate: Translator, expr: Expr, frame: Frame) -> Frame:
    require(type(expr.n) is int and 0 <= expr.n < 2**31, "this number of rows")
    tail = f"{frame.from_clause()} {frame.order_clause()} LIMIT {expr.n}"
    return translate.select(replace(frame, origin=expr._name).partitioned(None, 1), tail, is_costly=True)


@rule("Head")
def _head(translate: Translator, expr: Expr) -> Frame:
    source = expr.frame
    while isinstance(source, Elemwise) and source.dependencies():
        source = source.dependencies()[0]
    frame, count = translate(expr.frame), expr.operand("npartitions")
    if operation_of(source) in ("SortValues", "SetIndex"):
        translate.require_unchanged("NFirst", *["top-k of set_index"] * (operation_of(source) == "SetIndex"))
    # After a sort, Dask takes the first rows of all partitions.
    if operation_of(source) in ("SortValues", "SetIndex") or (frame.partition is None and count in (1, -1)):
        return _limit(translate, expr, frame)
    has_sort = any(operation_of(item) in ("SortValues", "SetIndex") for item in walk([source]))
    # The optimizer may push the intermediate operations below the sort.
    require(translate.is_optimized or not has_sort, NEEDS_OPTIMIZER)
    require(frame.shuffle is Shuffle.GROUPS and count in (1, -1), "the head of a partition")
    if frame.partition and count == 1:
        frame = replace(frame, filters=(*frame.filters, f"({require_column(frame.partition).sql} = 0)"))
    return _limit(translate, expr, frame)


@rule("NFirst", "TopK")
def _first_rows(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.select(translate.input(expr.frame))
    require(options.get("end", "head") == "head", "the tail of a sort")
    keys = _sort_keys(expr, frame, expr.operand("_columns"), expr.ascending, options.get("na_position") == "first")
    return _limit(translate, expr, _sort(expr, frame, _check_tie_order(translate, expr, frame, keys)))


@rule("NLargest", "NSmallest")
def _extreme_rows(translate: Translator, expr: Expr) -> Frame:
    require(
        not pandas_quirks.RANKS_BY_QUICKSORT,
        unsupported_layout(Reason("the ties of nlargest and nsmallest before pandas 3", Code.TIES)),
    )
    translate.require_unchanged("ties of nlargest")
    frame = translate.select(translate.input(expr.frame))
    keys = _sort_keys(expr, frame, expr.operand("_columns"), operation_of(expr) == "NSmallest")
    columns = [require_column(key.value) for key in keys]
    require(all(column.kind in NUMBERS for column in columns), "nlargest or nsmallest of this dtype")
    require(
        len(keys) == 1 or not any(item.may_be_missing for item in columns),
        "nlargest by several columns with missing values",
    )
    return _limit(translate, expr, _sort(expr, frame, keys))


@rule("ResetIndex")
def _reset_index(translate: Translator, expr: Expr) -> Frame:
    frame = translate(expr.frame)
    levels = () if expr.operand("drop") else frame.index
    partition = NEEDS_OPTIMIZER if frame.partition and not translate.is_optimized else frame.partition
    return translate.number_rows(expr, replace(frame, columns=(*levels, *frame.columns)), [partition])


@rule("Repartition")
def _repartition(translate: Translator, expr: Expr) -> Frame:
    count = expr.operand("new_partitions")
    require(type(count) is int and count > 0, "repartition by divisions or size")
    frame, unknown = translate(expr.frame), translate.unknown_layout(expr.frame)
    if count == frame.npartitions and (count == 1 or not unknown):
        return frame
    frame = replace(frame, origin=expr._name)
    if frame.partition and count <= frame.npartitions:
        return frame.partitioned(merge_partitions(frame.partition, frame.npartitions, count), count, frame.shuffle)
    return frame.partitioned(unknown or UnsupportedColumn("splitting partitions"), count)
