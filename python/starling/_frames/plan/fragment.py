"""Plan fragments: the subtrees of an expression that each run as one SQL query."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import pandas as pd

from starling._frames.convert import UNBOXED, Shape
from starling._frames.decline import Decline, require, unsupported_layout
from starling._frames.dtypes import Kind
from starling._frames.expressions import REDUCTIONS, Expr, divisions_of, ndim_of, operation_of, walk
from starling._frames.translate.categories import concatenate_categories
from starling._frames.translate.column import require_column
from starling._frames.translate.frame import Frame, Shuffle
from starling._frames.translate.rules.aggregates import GROUPINGS
from starling._frames.translate.rules.reductions import reduce_to_row, reduced_labels
from starling._frames.translate.rules.resample import index_frequency
from starling._frames.translate.rules.time_parts import check_float_parts
from starling._frames.translate.translator import PythonTable, Translator


@dataclass(frozen=True)
class Fragment:
    expr: Expr
    frame: Frame
    goes_to_client: bool
    """False if the rows stay on the workers, partitioned as Python tasks would have partitioned them."""
    select: str
    shape: Shape
    partition_column: str | None
    """The output column with each row's partition number, if the result stays on the workers in several partitions."""
    divisions: tuple[Any, ...] | None
    """Set if the divisions are known and Python tasks consume the rows."""
    names: set[str]
    """The generated table, CTE and column names that the query refers to."""
    python_tables: dict[str, PythonTable]


def make_fragment(translate: Translator, expr: Expr, is_result: bool) -> Fragment:
    """Declines if the expression cannot be the root of a fragment. With `is_result`, no task consumes it."""
    reduces_frame = operation_of(expr) in REDUCTIONS and expr.frame.ndim == 2
    is_index = is_result and operation_of(expr) == "Index"
    if is_index:
        frame = _labels_as_frame(translate, expr)
    else:
        frame = reduce_to_row(translate, expr) if reduces_frame else translate(expr)
    goes_to_client = is_result or reduces_frame or not ndim_of(expr)

    is_whole = goes_to_client or not frame.partition
    if is_whole:
        frame = replace(frame, columns=tuple(concatenate_categories(translate, expr, frame, frame.columns)))
    values, index = [require_column(item) for item in frame.columns], [require_column(item) for item in frame.index]
    require(values or is_index, "a frame without columns")
    if is_whole and translate.has_default_labels(frame) and isinstance(getattr(expr._meta, "index", 0), pd.RangeIndex):
        # The engine would sort the rows a second time to number them.
        index = []
    labels = reduced_labels(expr) if reduces_frame else None
    meta = 0 if operation_of(expr) == "Len" else expr._meta
    if not ndim_of(expr) and values[0].is_unboxed and type(meta) is not int:
        meta = UNBOXED
    if operation_of(expr) == "GetCategories":
        require(is_result, "categories that tasks read")
        meta = tuple(expr.operand("columns"))
    shape = Shape(meta, [item.dtype for item in values], [item.dtype for item in index], labels)
    outputs = [column.sql for column in (*values, *index)]

    def output(text: str) -> str:
        outputs.extend({text} - set(outputs))
        return f"out{outputs.index(text)}"

    partition_column, order = None, frame.order_clause()
    if frame.partition and not goes_to_client:
        partition_column, order = output(require_column(frame.partition).sql), ""
        shape = replace(shape, sort_by=[(output(text), direction) for text, direction in _arrow_order(frame)])
    exprs = list(walk([expr]))
    # Dask forgets the divisions of a frame's reduction when it lowers it.
    has_reduced_rows = any(item._name == frame.origin and operation_of(item) in REDUCTIONS for item in exprs)
    divisions = None if is_result or reduces_frame or has_reduced_rows else _output_divisions(expr)
    select = f"SELECT {', '.join(f'{item} AS out{i}' for i, item in enumerate(outputs))} {frame.from_clause()} {order}"
    names = translate.ctes.required_names(select)
    if partition_column and frame.shuffle is not Shuffle.GROUPS and not names.isdisjoint(translate.unmatched_checks):
        raise Decline(unsupported_layout("integers that are floats only in the partitions with a gap"))
    check_float_parts(translate, expr, names, bool(partition_column))
    tables = {name: item for name, item in translate.tables.items() if name in names and isinstance(item, PythonTable)}
    has_group_keys = bool(tables) or any(operation_of(item) in GROUPINGS for item in exprs)
    shape = replace(shape, has_group_keys=has_group_keys, frequency=index_frequency(frame, exprs))
    return Fragment(expr, frame, goes_to_client, select, shape, partition_column, divisions, names, tables)


def _labels_as_frame(translate: Translator, index: Expr) -> Frame:
    translate.require_unchanged("Index")
    require(ndim_of(index.frame) and index._meta.nlevels == 1, "an index with several levels")
    frame = translate(index.frame)
    is_integer = getattr(frame.index[0], "kind", None) is Kind.INTEGER
    require(not is_integer, "an index of integers, which pandas may turn into a RangeIndex")
    return replace(frame, columns=())


def _arrow_order(frame: Frame) -> list[tuple[str, str]]:
    """The order within a partition as keys for pyarrow, which sorts nulls last."""
    keys = []
    for key in frame.order:
        column = require_column(key.value)
        if key.nulls_first and column.may_be_missing:
            keys.append((f"({column.without_nan} IS NULL)", "descending"))
        if column.sql != getattr(frame.partition, "sql", None):
            keys.append((column.without_nan, "ascending" if key.is_ascending else "descending"))
    return keys


def _output_divisions(expr: Expr) -> tuple[Any, ...] | None:
    """The fragment's divisions, or None if unknown. Declines if Dask would know them, but only after a computation."""
    divisions = divisions_of(expr)
    if divisions is None:
        groupings = {item._name for item in walk([expr]) if operation_of(item) in GROUPINGS or not ndim_of(item)}
        require(all(operation_of(item) != "SetIndex" for item in walk([expr], groupings)), "known divisions")
    return None if divisions is None or divisions[0] is None else divisions
