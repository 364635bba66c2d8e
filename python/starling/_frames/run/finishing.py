"""Runs the steps that follow the fragments of a `compute`: in the client if they are small and built in."""

from __future__ import annotations

import datetime
import numbers
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

import dask.core
import numpy as np
import pandas as pd

from starling._dask_compat.expressions import PACKAGE
from starling._frames.expressions import Expr, is_expr, operation_of, walk

if TYPE_CHECKING:
    from starling.client import Client

_PLAIN_TYPES: Final = (
    *(type(None), str, numbers.Number, slice, np.generic, np.dtype, pd.api.extensions.ExtensionDtype),
    *(datetime.date, datetime.timedelta, type(pd.NA), type(pd.api.extensions.no_default)),
)
_ON_WORKERS: Final = ("Merge", "Join", "Resample", "Explode", "Pivot", "GetDummies", "To", "Fused")
"""The prefixes of steps whose result may be far larger than their input, which write, or which hide other steps."""
_CONVERSIONS: Final = {"ToFrame", "ToDatetime", "ToNumeric", "ToTimedelta", "ToFrameIndex", "ToSeriesIndex"}


class Remainder(list[Any]):
    """For each root, its value or the expression that is left. Dask's optimizer has accepted the latter."""

    def __init__(self, items: list[Any], local_names: Collection[str]) -> None:
        """`local_names` has the expressions whose rows are in the client."""
        # Only Dask 2025.4 and later has what this module imports.
        from starling._dask_compat.lowering import optimize_results

        super().__init__(items)
        pending = list(filter(is_expr, items))
        self._graph = optimize_results(pending) if pending else None
        self._is_local = are_built_in(pending, local_names)

    def compute(self, client: Client, options: Mapping[str, Any]) -> list[Any]:
        """The value of each root."""
        if self._graph is None:
            return list(self)
        graph, keys = self._graph
        if self._is_local:
            values = iter(dask.core.get(graph.__dask_graph__(), keys))
        else:
            values = iter(client.get(graph, keys, **options))
        return [next(values) if is_expr(item) else item for item in self]


def are_built_in(roots: list[Expr], inputs: Collection[str]) -> bool:
    """True if the roots read only these inputs, and call no function of the program."""
    return all(expr._name in inputs or _is_built_in(expr) for expr in walk(roots, inputs))


def _is_built_in(expr: Expr) -> bool:
    operation = operation_of(expr)
    if not type(expr).__module__.startswith(f"{PACKAGE}.") or not expr.dependencies():
        return False
    if operation.startswith(_ON_WORKERS) and operation not in _CONVERSIONS:
        return False
    return all(is_expr(operand) or _is_plain(operand) for operand in expr.operands)


def _is_plain(value: Any) -> bool:
    if type(value) in (list, tuple, set, dict):
        return all(map(_is_plain, value.items() if type(value) is dict else value))
    return isinstance(value, _PLAIN_TYPES) or any(value is dtype for dtype in (bool, int, float, str))
