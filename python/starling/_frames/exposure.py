"""How much of an expression's partitioning and row order reaches the program.

The engine's partitions are not Dask's. That matters even where Dask promises no order: a program may compute `X` and
`y` one after the other and pair their rows, or measure the partitions before it makes an array of them.
"""

from __future__ import annotations

import enum
from typing import Final

from dask.dataframe.dask_expr._expr import Elemwise

from starling._frames.column import Column
from starling._frames.decline import require
from starling._frames.expressions import Expr, ndim_of, operation_of, walk
from starling._frames.frame import Frame, Layout
from starling._frames.rules.aggregates import GROUPINGS, REDUCTIONS
from starling._frames.translator import Translator

_HIDING: Final = {*REDUCTIONS, *GROUPINGS, "Len", "Size", "ValueCounts", "NLargest", "NSmallest", "NFirst"}
_SHUFFLING: Final = {"SortValues", "SetIndex", "groupby.GroupByApply"}
_ROW_BY_ROW: Final = {"Filter", "Query", "DropnaFrame", "DropnaSeries", "UFuncElemwise", "Merge", "Concat"}


class Exposure(enum.IntEnum):
    HIDDEN = enum.auto()
    PERSISTED = enum.auto()
    """With all columns, so that later steps read this one run."""
    PERSISTED_IN_PART = enum.auto()
    ROWS = enum.auto()
    PARTITIONS = enum.auto()


def exposure_of_inputs(expr: Expr, own: Exposure) -> Exposure:
    operation = operation_of(expr)
    if operation in _HIDING or (operation in _SHUFFLING and own in (Exposure.HIDDEN, Exposure.PERSISTED)):
        return Exposure.HIDDEN
    if operation == "ToParquet":
        # The files have the partitions, and the order and labels of their rows.
        return own if own is Exposure.HIDDEN else Exposure.PARTITIONS
    if operation in ("Projection", "Drop") and own is Exposure.PERSISTED:
        return Exposure.PERSISTED_IN_PART
    if operation in _ROW_BY_ROW or operation in _SHUFFLING or isinstance(expr, Elemwise):
        return own
    return own if operation in ("MapPartitions", "Repartition") and own <= Exposure.PERSISTED else Exposure.PARTITIONS


def check_exposure(translate: Translator, expr: Expr, frame: Frame, exposure: Exposure) -> None:
    """Declines if the program could notice that this frame comes from the engine."""
    if exposure is Exposure.HIDDEN or not frame.order:
        return
    origin = next(each for each in walk([expr]) if each._name == frame.origin)
    if _drops_columns(expr, origin):
        # The program may compute the other columns separately.
        exposure = max(exposure, Exposure.PERSISTED_IN_PART)
        is_whole = frame.layout is not Layout.GROUPS or all(isinstance(it, Column) for it in translate(origin).columns)
        require(is_whole and not frame.has_ties, "other columns of these rows might come in another order")
    require(exposure <= _tolerated_exposure(frame), "the program sees the order or the partitions of a shuffle")


def _drops_columns(expr: Expr, origin: Expr) -> bool:
    while expr._name != origin._name and operation_of(expr) not in ("Projection", "Drop"):
        expr = next(filter(ndim_of, expr.dependencies()), origin)
    return bool(expr._name != origin._name)


def _tolerated_exposure(frame: Frame) -> Exposure:
    """The most that may be seen of a frame from the engine."""
    if not frame.promised_keys:
        return Exposure.PERSISTED
    return Exposure.PARTITIONS if frame.layout is Layout.SINGLE else Exposure.ROWS
