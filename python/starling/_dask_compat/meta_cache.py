"""Shares the `meta` of equal steps on equal columns within one computation.

Dask finds a `meta` by running the step in pandas. Its optimizer rebuilds a step whenever anything below it changes,
although the columns of its inputs mostly stay the same.
"""

from __future__ import annotations

import contextlib
import operator
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pandas as pd
from dask.typing import no_default

from starling import _fallbacks
from starling._dask_compat.expressions import PACKAGE, FrameExpr, GroupByBase

_GROUPINGS: Final = ("Sum", "Mean", "Min", "Max", "Count", "Size", "NUnique", "Var", "Std", "First", "Last")
_AGG: Final = "DecomposableGroupbyAggregation"
_CLASSES: Final = {
    *((f"{PACKAGE}._expr", name) for name in ("Projection", "Filter", "Assign", "ResetIndex", "RenameFrame")),
    *((f"{PACKAGE}._groupby", name) for name in (*_GROUPINGS, _AGG)),
    (f"{PACKAGE}._merge", "Merge"),
}
"""The expression classes whose `meta` depends only on their arguments, and on the `meta` of their inputs."""
_SCALARS: Final = (type(None), bool, int, float, str)
_DTYPES: Final = (np.dtype, pd.StringDtype, pd.ArrowDtype, pd.Int64Dtype, pd.Float64Dtype, pd.BooleanDtype)
"""Equal ones are interchangeable, unlike categoricals and time zones."""


class _NoKey(Exception):
    """A value might differ from another one with the same key."""


class MetaCache:
    def __init__(self) -> None:
        self._metas: dict[object, Any] = {}
        self._schemas: dict[int, tuple[Any, object]] = {}
        """By the id of a `meta`, which the entry keeps alive."""

    def remember(self, expr: Any) -> None:
        """Shares the `meta` of a grouping that the program has built. No other step takes as long to find it."""
        if isinstance(expr, GroupByBase) and "_meta" in vars(expr):
            step = expr._lower() if type(expr).__name__ == "GroupbyAggregation" else expr
            self.meta_of(lambda _: expr._meta, step)

    def meta_of(self, by_dask: Callable[[Any], Any], expr: Any) -> Any:
        if (key := self._key_of_step(expr)) is None:
            return by_dask(expr)
        if key not in self._metas:
            positions = _selected_positions(expr)
            self._metas[key] = by_dask(expr) if positions is None else expr.frame._meta.take(positions, axis=1)
        return self._metas[key]

    def _key_of_step(self, expr: Any) -> object:
        if (type(expr).__module__, type(expr).__name__) not in _CLASSES:
            return None
        # The optimizer replaces `split_out` with a function.
        skipped = expr._parameters.index("split_out") if "split_out" in expr._parameters else None
        try:
            keys = [self._key_of(item) for i, item in enumerate(expr.operands) if i != skipped]
            if type(expr).__name__ == _AGG and isinstance(expr.arg, dict) and expr.frame.ndim == 2:
                # The optimizer removes the other columns, in several passes.
                used, meta = {*expr.arg, *expr.by}, expr.frame._meta
                positions = [i for i, it in enumerate(meta.columns.tolist()) if it in used]
                keys[0] = _find_schema(meta.take(positions, axis=1))
        except _NoKey:
            return None
        return type(expr), *keys

    def _key_of(self, operand: Any) -> object:
        if not isinstance(operand, FrameExpr):
            return _key_of_value(operand)
        meta = operand._meta
        if id(meta) not in self._schemas:
            self._schemas[id(meta)] = meta, _find_schema(meta)
        return self._schemas[id(meta)][1]


def _selected_positions(expr: Any) -> list[int] | None:
    """For a plain selection of columns. pandas would first build a hash table of the labels, which takes longer."""
    labels = expr.operand("columns") if type(expr).__name__ == "Projection" else None
    if type(labels) is not list or getattr(expr, "operation", None) is not operator.getitem:
        return None
    columns: Any = getattr(expr.frame._meta, "columns", None)
    if type(columns) is not pd.Index or not all(type(label) is str for label in labels):
        return None
    positions = {label: i for i, label in enumerate(columns.tolist())}
    is_plain = labels and len(positions) == len(columns) and positions.keys() >= set(labels)
    return [positions[label] for label in labels] if is_plain else None


def _key_of_value(value: Any) -> object:
    kind = type(value)
    if kind is str:
        return value
    if kind in _SCALARS:
        return kind, repr(value)
    if kind in (list, tuple, dict, defaultdict):
        return kind, *map(_key_of_value, value.items() if isinstance(value, dict) else value)
    if value is no_default:
        return kind
    raise _NoKey


def _find_schema(meta: Any) -> object:
    with _fallbacks.optional("the cache of metas"), contextlib.suppress(_NoKey):
        return _schema_of(meta)
    raise _NoKey


def _schema_of(meta: Any) -> object:
    if type(meta) not in (pd.DataFrame, pd.Series) or len(meta) or meta.attrs or not meta.flags.allows_duplicate_labels:
        raise _NoKey
    if meta.ndim == 1:
        return pd.Series, _key_of_index(meta.index), _key_of_value(meta.name), _key_of_dtype(meta.dtype)
    labels = _key_of_index(meta.columns), _key_of_value(meta.columns.tolist())
    return pd.DataFrame, _key_of_index(meta.index), labels, *map(_key_of_dtype, meta.dtypes.tolist())


def _key_of_index(index: pd.Index) -> object:
    """All but the labels."""
    if type(index) is pd.MultiIndex:
        return pd.MultiIndex, *map(_key_of_index, index.levels)
    return type(index), _key_of_value(index.name), _key_of_dtype(index.dtype), repr(getattr(index, "freq", None))


def _key_of_dtype(dtype: Any) -> object:
    if not isinstance(dtype, _DTYPES):
        raise _NoKey
    return type(dtype), dtype
