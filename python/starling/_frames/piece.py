"""A part of an expression that runs as one query."""

from __future__ import annotations

import enum
from dataclasses import dataclass, replace
from typing import Any

from starling._frames.column import Column, known
from starling._frames.convert import Shape
from starling._frames.decline import require
from starling._frames.exposure import Exposure, check_exposure
from starling._frames.expressions import Expr, divisions_of, ndim_of, operation_of, walk
from starling._frames.frame import Frame, Layout
from starling._frames.rules.aggregates import GROUPINGS, REDUCTIONS, reduce_to_row, reduced_labels
from starling._frames.translator import PythonTable, Translator


class Delivery(enum.Enum):
    """Where the rows of a piece go."""

    CLIENT = enum.auto()
    SINGLE = enum.auto()
    """One partition on a worker."""
    RANGES = enum.auto()
    """Partitions that follow each other in the order of the rows."""
    HASHED = enum.auto()
    """As many partitions as Dask's, with equal keys in the same one."""


@dataclass(frozen=True)
class Piece:
    expr: Expr
    frame: Frame
    delivery: Delivery
    select: str
    shape: Shape
    hash_by: list[str]
    divisions: tuple[Any, ...] | None
    """If they are known, and Python goes on with the rows."""
    names: set[str]
    """The generated names that the query needs."""
    python_tables: dict[str, PythonTable]

    @property
    def is_reduction(self) -> bool:
        return self.shape.row_labels is not None or self.frame.step is None

    @property
    def is_reproducible(self) -> bool:
        """True if another piece of the same rows has them in the same order, with the same labels."""
        frame = self.frame
        return frame.layout is Layout.SINGLE and bool(frame.index) and not frame.has_ties


def make_piece(translate: Translator, expr: Expr, exposure: Exposure, is_result: bool) -> Piece:
    """Declines if the expression cannot end a piece. If it `is_result`, only the program reads it."""
    reduces_frame = operation_of(expr) in REDUCTIONS and expr.frame.ndim == 2
    frame = reduce_to_row(translate, expr) if reduces_frame else translate(expr)
    is_reduction = reduces_frame or not ndim_of(expr)
    check_exposure(translate, expr, frame, exposure)
    delivery = Delivery.CLIENT if is_result or is_reduction else _handover(frame, exposure)
    divisions = None if is_result else _kept_divisions(expr, frame)

    values, index = [known(it) for it in frame.columns], [known(it) for it in frame.index]
    require(values, "a frame without columns")
    labels = reduced_labels(expr) if reduces_frame else None
    meta = 0 if operation_of(expr) == "Len" else expr._meta
    shape = Shape(meta, [it.dtype for it in values], [it.dtype for it in index], labels)
    outputs = [column.sql for column in (*values, *index)]

    def hidden(column: Column) -> str:
        outputs.extend({column.without_nan} - set(outputs))
        return f"out{outputs.index(column.without_nan)}"

    hash_by, order = [], frame.order_clause()
    if delivery is Delivery.HASHED:
        hash_by, order = [hidden(known(key)) for key in frame.hash_keys], ""
        ways = [(hidden(known(key.value)), key.is_ascending) for key in frame.total_order()]
        shape = replace(shape, sort_by=[(name, "ascending" if up else "descending") for name, up in ways])
    select = f"SELECT {', '.join(f'{it} AS out{at}' for at, it in enumerate(outputs))} {frame.from_clause()} {order}"
    names = translate.steps.names_behind(select)
    tables = {name: it for name, it in translate.tables.items() if name in names and isinstance(it, PythonTable)}
    shape = replace(shape, has_group_keys=bool(tables) or any(operation_of(it) in GROUPINGS for it in walk([expr])))
    return Piece(expr, frame, delivery, select, shape, hash_by, divisions, names, tables)


def _handover(frame: Frame, exposure: Exposure) -> Delivery:
    require(frame.layout is not Layout.FIXED, "Python continues with these partitions")
    if frame.layout is Layout.SINGLE:
        return Delivery.SINGLE
    return Delivery.RANGES if exposure is Exposure.ROWS else Delivery.HASHED


def _kept_divisions(expr: Expr, frame: Frame) -> tuple[Any, ...] | None:
    """Declines if Dask knows divisions that the piece cannot have."""
    divisions = divisions_of(expr)
    if divisions is None:
        groupings = {each._name for each in walk([expr]) if operation_of(each) in GROUPINGS or not ndim_of(each)}
        require(all(operation_of(each) != "SetIndex" for each in walk([expr], groupings)), "known divisions")
    if divisions is None or divisions[0] is None:
        return None
    require(frame.layout is Layout.SINGLE, "known divisions")
    return divisions
