"""Expressions about the order and the labels of rows."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dask.dataframe.dask_expr._expr import Elemwise

from starling._frames.column import Column, Value, attempt, known
from starling._frames.decline import Hole, require
from starling._frames.dtypes import INT64, NUMBERS, Kind, labels_of
from starling._frames.expressions import Expr, as_list, operation_of, options_of
from starling._frames.frame import Frame, Layout, SortKey
from starling._frames.translator import Translator, lookup, rule


def _sort(expr: Expr, frame: Frame, keys: list[SortKey]) -> Frame:
    """Ties keep their order if it is known, although Dask does not promise that."""
    count = options_of(expr).get("npartitions") or frame.partitions
    return replace(
        frame,
        order=(*keys, *frame.order),
        promised_keys=len(keys),
        layout=Layout.SINGLE if count == 1 else Layout.FIXED,
        partitions=count,
        hash_keys=(),
        origin=expr._name,
    )


def _sort_keys(expr: Expr, frame: Frame, by: Any, ascending: Any, nulls_first: bool = False) -> list[SortKey]:
    values = list(frame.columns) if by is None else [lookup(frame, expr.frame._meta, it) for it in as_list(by)]
    directions = list(ascending) if isinstance(ascending, (list, tuple)) else [ascending] * len(values)
    require(values and len(directions) == len(values), "sorting with these arguments")
    return [SortKey(value, bool(up), nulls_first) for value, up in zip(values, directions, strict=True)]


@rule("SortValues")
def _sort_values(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(not any(options[name] for name in ("sort_function", "sort_function_kwargs", "options")), "a custom sort")
    frame = translate.select(translate.input(expr.frame))
    frame = _sort(expr, frame, _sort_keys(expr, frame, expr.by, expr.ascending, expr.na_position == "first"))
    return _number_rows(translate, frame) if options["ignore_index"] else frame


@rule("SetIndex")
def _set_index(translate: Translator, expr: Expr) -> Frame:
    options = options_of(expr)
    require(options["user_divisions"] is None and not options["append"], "set_index with divisions or append")
    frame = translate.select(translate.input(expr.frame))
    key = known(lookup(frame, expr.frame._meta, options["_other"]))
    require(key.kind is not Kind.CATEGORY, "set_index to a categorical")
    by_label = dict(zip(labels_of(expr.frame._meta), frame.columns, strict=True))
    frame = replace(frame, columns=tuple(by_label[label] for label in labels_of(expr._meta)), index=(key,))
    return _sort(expr, frame, [SortKey(key)])


def _limit(translate: Translator, expr: Expr, frame: Frame) -> Frame:
    require(type(expr.n) is int and 0 <= expr.n < 2**31, "this number of rows")
    tail = f"{frame.from_clause()} {frame.order_clause()} LIMIT {expr.n}"
    frame = replace(frame, layout=Layout.SINGLE, partitions=1, hash_keys=(), origin=expr._name)
    return translate.select(frame, tail, is_costly=True)


@rule("Head")
def _head(translate: Translator, expr: Expr) -> Frame:
    below = expr.frame
    while isinstance(below, Elemwise) and below.dependencies():
        below = below.dependencies()[0]
    frame = translate(expr.frame)
    # Behind a sort, Dask takes the first rows of all partitions.
    is_sorted = operation_of(below) in ("SortValues", "SetIndex")
    is_whole = frame.layout in (Layout.SINGLE, Layout.GROUPS) and expr.operand("npartitions") in (1, -1)
    require(frame.promised_keys and (is_sorted or is_whole), "the head of a partition")
    return _limit(translate, expr, frame)


@rule("NFirst")
def _first_rows(translate: Translator, expr: Expr) -> Frame:
    frame = translate.select(translate.input(expr.frame))
    return _limit(translate, expr, _sort(expr, frame, _sort_keys(expr, frame, expr._columns, expr.ascending)))


@rule("NLargest", "NSmallest")
def _extreme_rows(translate: Translator, expr: Expr) -> Frame:
    frame = translate.select(translate.input(expr.frame))
    keys = _sort_keys(expr, frame, expr._columns, operation_of(expr) == "NSmallest")
    columns = [known(key.value) for key in keys]
    require(all(column.kind in NUMBERS for column in columns), "nlargest or nsmallest of this dtype")
    require(
        len(keys) == 1 or not any(it.may_be_missing for it in columns),
        "nlargest by several columns with missing values",
    )
    # Of equal rows, pandas promises the first.
    return _limit(translate, expr, replace(_sort(expr, frame, keys), promised_keys=len(keys) + frame.promised_keys))


@rule("ResetIndex")
def _reset_index(translate: Translator, expr: Expr) -> Frame:
    frame = translate(expr.frame)
    levels = () if expr.operand("drop") else frame.index or (Hole("labels that depend on the partitions"),)
    return _number_rows(translate, replace(frame, columns=(*levels, *frame.columns)))


def _number_rows(translate: Translator, frame: Frame) -> Frame:
    """Gives the rows new labels. Dask counts from 0 in each partition."""
    if not frame.promised_keys:
        return replace(frame, index=())
    if frame.layout is Layout.FIXED:
        # Programs may rely on the partitions of their files, but not on those that a sort has sampled.
        return replace(frame, index=(Hole("row numbers within partitions"),) if frame.is_ordered else ())
    return translate.select(replace(frame, index=(row_number(frame),)))


def row_number(frame: Frame) -> Value:
    """A window function, which must become the column of a step before a further filter."""
    return attempt(lambda: Column(f"(CAST(row_number() OVER ({frame.order_clause()}) AS BIGINT) - 1)", INT64, False))


@rule("Repartition")
def _repartition(translate: Translator, expr: Expr) -> Frame:
    count = expr.operand("new_partitions")
    require(type(count) is int, "repartition by divisions or size")
    layout = Layout.SINGLE if count == 1 else Layout.FIXED
    frame = translate(expr.frame)
    # Dask has the groups in the order of their hashes.
    promised = 0 if frame.layout is Layout.GROUPS else frame.promised_keys
    return replace(frame, promised_keys=promised, layout=layout, partitions=count, hash_keys=(), origin=expr._name)
