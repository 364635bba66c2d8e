"""Rules for sorts, top-k, `head`, `reset_index` and `repartition`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from starling._dask_compat.expressions import Elemwise
from starling._frames import pandas_quirks
from starling._frames.column import require_column
from starling._frames.decline import Decline, Hole, layout_hole, require
from starling._frames.dtypes import NUMBERS, Kind, is_narrow_integer, labels_of
from starling._frames.expressions import Expr, as_list, operation_of, options_of, walk
from starling._frames.frame import Frame, Shuffle, SortKey
from starling._frames.partitioning import merge_partitions
from starling._frames.translator import SAMPLED, UNTUNED, Translator, lookup, rule


def _sort(expr: Expr, frame: Frame, keys: list[SortKey]) -> Frame:
    """A stable sort."""
    count = options_of(expr).get("npartitions") or frame.npartitions
    return replace(frame, order=(*keys, *frame.order), origin=expr._name).partitioned(SAMPLED, count)


def _with_ties(translate: Translator, expr: Expr, frame: Frame, keys: list[SortKey]) -> list[SortKey]:
    """The keys, or a hole if the ties have the order of pandas' quicksort, as they do for one partition."""
    key = keys[0].value
    if len(keys) > 1 or isinstance(key, Hole) or getattr(key.dtype, "storage", None) == "pyarrow":
        return keys
    # A key that gives the input its order has no ties.
    if all(getattr(it.value, "sql", None) == key.sql for it in frame.order):
        return keys
    if frame.npartitions == 1 or (operation_of(expr) == "SetIndex" and expr.operand("npartitions") == 1):
        return [SortKey(layout_hole("the order of ties in a sort of one partition"))]
    return [SortKey(hole)] if (hole := translate.unknown_layout(expr.frame)) else keys


def _sort_partitions(translate: Translator, expr: Expr, frame: Frame, keys: list[SortKey]) -> Frame:
    """As :func:`_sort`, for all rows."""
    if frame.partition and getattr(keys[0].value, "may_be_missing", False):
        # If the partitions already follow each other, Dask leaves the missing keys in each.
        keys = [SortKey(SAMPLED if translate.is_tuned else UNTUNED)]
    return _sort(expr, frame, _with_ties(translate, expr, frame, keys))


def _sort_keys(expr: Expr, frame: Frame, by: Any, ascending: Any, nulls_first: bool = False) -> list[SortKey]:
    values = list(frame.columns) if by is None else [lookup(frame, expr.frame._meta, it) for it in as_list(by)]
    directions = list(ascending) if isinstance(ascending, (list, tuple)) else [ascending] * len(values)
    require(values and len(directions) == len(values), "sorting with these arguments")
    if nulls_first and len(values) > 1 and any(getattr(value, "kind", None) is Kind.FLOAT for value in values):
        # pandas mixes NaN with infinity there.
        return [SortKey(layout_hole("a sort by several keys with NaN first"))]
    return [SortKey(value, bool(up), nulls_first) for value, up in zip(values, directions, strict=True)]


@rule("SortValues")
def _sort_values(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(not any(options[name] for name in ("sort_function", "sort_function_kwargs", "options")), "a custom sort")
    frame = translate.select(translate.input(expr.frame))
    keys = _sort_keys(expr, frame, expr.by, expr.ascending, expr.na_position == "first")
    frame = _sort_partitions(translate, expr, frame, keys)
    if not options["ignore_index"]:
        return frame
    # Dask's optimizer drops the option before a `head`, and gathers the rows of a result before it sorts them.
    return translate.number_rows(expr, frame, [frame.partition if translate.is_tuned else UNTUNED])


@rule("SetIndex")
def _set_index(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(options["user_divisions"] is None and not options["append"], "set_index with divisions or append")
    frame = translate.select(translate.input(expr.frame))
    key = require_column(lookup(frame, expr.frame._meta, options["_other"]))
    require(key.kind is not Kind.CATEGORY, "set_index to a categorical")
    by_label = dict(zip(labels_of(expr.frame._meta), frame.columns, strict=True))
    # pandas makes them a range of `int64` in each partition in which they happen to be evenly spaced.
    label = layout_hole("an index of narrow integers") if is_narrow_integer(key.dtype) else key
    frame = replace(frame, columns=tuple(by_label[label] for label in labels_of(expr._meta)), index=(label,))
    return _sort_partitions(translate, expr, frame, [SortKey(key)])


def _limit(translate: Translator, expr: Expr, frame: Frame) -> Frame:
    require(type(expr.n) is int and 0 <= expr.n < 2**31, "this number of rows")
    tail = f"{frame.from_clause()} {frame.order_clause()} LIMIT {expr.n}"
    return translate.select(replace(frame, origin=expr._name).partitioned(None, 1), tail, is_costly=True)


@rule("Head")
def _head(translate: Translator, expr: Expr) -> Frame:
    below = expr.frame
    while isinstance(below, Elemwise) and below.dependencies():
        below = below.dependencies()[0]
    frame, count = translate(expr.frame), expr.operand("npartitions")
    if operation_of(below) in ("SortValues", "SetIndex"):
        translate.require_unchanged("NFirst", *["top-k of set_index"] * (operation_of(below) == "SetIndex"))
    # After a sort, Dask takes the first rows of all partitions.
    if operation_of(below) in ("SortValues", "SetIndex") or (frame.partition is None and count in (1, -1)):
        return _limit(translate, expr, frame)
    has_sort = any(operation_of(each) in ("SortValues", "SetIndex") for each in walk([below]))
    if has_sort and not translate.is_tuned:
        # The optimizer may move the steps in between before the sort.
        raise Decline(UNTUNED)
    require(frame.shuffle is Shuffle.GROUPS and count in (1, -1), "the head of a partition")
    if frame.partition and count == 1:
        frame = replace(frame, filters=(*frame.filters, f"({require_column(frame.partition).sql} = 0)"))
    return _limit(translate, expr, frame)


@rule("NFirst", "TopK")
def _first_rows(translate: Translator, expr: Expr) -> Frame:
    options, frame = options_of(expr), translate.select(translate.input(expr.frame))
    require(options.get("end", "head") == "head", "the tail of a sort")
    keys = _sort_keys(expr, frame, expr.operand("_columns"), expr.ascending, options.get("na_position") == "first")
    return _limit(translate, expr, _sort(expr, frame, _with_ties(translate, expr, frame, keys)))


@rule("NLargest", "NSmallest")
def _extreme_rows(translate: Translator, expr: Expr) -> Frame:
    if pandas_quirks.RANKS_BY_QUICKSORT:
        raise Decline(layout_hole("the ties of nlargest and nsmallest before pandas 3"))
    translate.require_unchanged("ties of nlargest")
    frame = translate.select(translate.input(expr.frame))
    keys = _sort_keys(expr, frame, expr.operand("_columns"), operation_of(expr) == "NSmallest")
    columns = [require_column(key.value) for key in keys]
    require(all(column.kind in NUMBERS for column in columns), "nlargest or nsmallest of this dtype")
    require(
        len(keys) == 1 or not any(it.may_be_missing for it in columns),
        "nlargest by several columns with missing values",
    )
    return _limit(translate, expr, _sort(expr, frame, keys))


@rule("ResetIndex")
def _reset_index(translate: Translator, expr: Expr) -> Frame:
    frame = translate(expr.frame)
    levels = () if expr.operand("drop") else frame.index
    partition = UNTUNED if frame.partition and not translate.is_tuned else frame.partition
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
    return frame.partitioned(unknown or Hole("splitting partitions"), count)
