"""Plan fragments: the subtrees of an expression that each run as one SQL query."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from starling._frames.column import require_column
from starling._frames.convert import Shape
from starling._frames.decline import Decline, layout_hole, require
from starling._frames.expressions import Expr, divisions_of, ndim_of, operation_of, walk
from starling._frames.frame import Frame, Shuffle
from starling._frames.rules.aggregates import GROUPINGS, REDUCTIONS, reduce_to_row, reduced_labels
from starling._frames.translator import PythonTable, Translator


@dataclass(frozen=True)
class Fragment:
    expr: Expr
    frame: Frame
    goes_to_client: bool
    """False if the rows stay on the workers, in the partitions that Python's tasks would have made."""
    select: str
    shape: Shape
    partition_column: str | None
    """The output with the number of each row's partition, if several stay on the workers."""
    divisions: tuple[Any, ...] | None
    """Set if the divisions are known and Python tasks consume the rows."""
    names: set[str]
    """The generated names that the query needs."""
    python_tables: dict[str, PythonTable]


def make_fragment(translate: Translator, expr: Expr, is_result: bool) -> Fragment:
    """Declines if the expression cannot be the root of a fragment. With `is_result`, no task consumes it."""
    reduces_frame = operation_of(expr) in REDUCTIONS and expr.frame.ndim == 2
    frame = reduce_to_row(translate, expr) if reduces_frame else translate(expr)
    goes_to_client = is_result or reduces_frame or not ndim_of(expr)

    values, index = [require_column(it) for it in frame.columns], [require_column(it) for it in frame.index]
    require(values, "a frame without columns")
    labels = reduced_labels(expr) if reduces_frame else None
    meta = 0 if operation_of(expr) == "Len" else expr._meta
    shape = Shape(meta, [it.dtype for it in values], [it.dtype for it in index], labels)
    outputs = [column.sql for column in (*values, *index)]

    def output(text: str) -> str:
        outputs.extend({text} - set(outputs))
        return f"out{outputs.index(text)}"

    partition_column, order = None, frame.order_clause()
    if frame.partition and not goes_to_client:
        partition_column, order = output(require_column(frame.partition).sql), ""
        shape = replace(shape, sort_by=[(output(text), direction) for text, direction in _arrow_order(frame)])
    divisions = None if is_result or reduces_frame else _kept_divisions(expr)
    select = f"SELECT {', '.join(f'{it} AS out{at}' for at, it in enumerate(outputs))} {frame.from_clause()} {order}"
    names = translate.steps.required_names(select)
    if partition_column and frame.shuffle is not Shuffle.GROUPS and not names.isdisjoint(translate.unmatched_checks):
        raise Decline(layout_hole("integers that are floats only in the partitions with a gap"))
    tables = {name: it for name, it in translate.tables.items() if name in names and isinstance(it, PythonTable)}
    shape = replace(shape, has_group_keys=bool(tables) or any(operation_of(it) in GROUPINGS for it in walk([expr])))
    return Fragment(expr, frame, goes_to_client, select, shape, partition_column, divisions, names, tables)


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


def _kept_divisions(expr: Expr) -> tuple[Any, ...] | None:
    """Declines if Dask would know divisions that require a computation."""
    divisions = divisions_of(expr)
    if divisions is None:
        groupings = {each._name for each in walk([expr]) if operation_of(each) in GROUPINGS or not ndim_of(each)}
        require(all(operation_of(each) != "SetIndex" for each in walk([expr], groupings)), "known divisions")
    return None if divisions is None or divisions[0] is None else divisions
