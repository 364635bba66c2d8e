"""Runs the steps of a `compute` that follow the engine's queries.

They run in the client if their inputs are already there, and they only call pandas. Otherwise they are ordinary tasks.
"""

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
    type(None),
    str,
    numbers.Number,
    slice,
    np.generic,
    np.dtype,
    pd.api.extensions.ExtensionDtype,
    datetime.date,
    datetime.timedelta,
    type(pd.NA),
    type(pd.api.extensions.no_default),
)
"""The types of arguments that are only data, and cannot bring the user's code into a step."""
_DTYPE_CLASSES: Final = (bool, int, float, str)
"""The classes that are plain arguments too, as in `astype(int)`."""
_WORKER_ONLY_PREFIXES: Final = ("Merge", "Join", "Resample", "Explode", "Pivot", "GetDummies", "To", "Fused")
"""The name prefixes of steps that may return far more than their input, write files, or hide other steps."""
_CONVERSIONS: Final = {"ToFrame", "ToDatetime", "ToNumeric", "ToTimedelta", "ToFrameIndex", "ToSeriesIndex"}
"""The steps whose names begin with `To`, but which write nothing."""


class Remainder(list[Any]):
    """What is left to do after the queries: for each root, either its final value or a Dask expression.

    The constructor runs Dask's optimizer on the expressions, so it raises if Dask rejects them. `local_names` has the
    `_name` of each expression whose rows are in the client.
    """

    def __init__(self, items: list[Any], local_names: Collection[str]) -> None:
        # The import is here because `lowering` needs Dask 2025.4 or later.
        from starling._dask_compat.lowering import optimize_results

        super().__init__(items)
        exprs = list(filter(is_expr, items))
        self._graph_and_keys = optimize_results(exprs) if exprs else None
        self._runs_in_client = are_built_in(exprs, local_names)

    def compute(self, client: Client, options: Mapping[str, Any]) -> list[Any]:
        """Returns the value of each root."""
        if self._graph_and_keys is None:
            return list(self)
        graph, keys = self._graph_and_keys
        if self._runs_in_client:
            computed = iter(dask.core.get(graph.__dask_graph__(), keys))
        else:
            computed = iter(client.get(graph, keys, **options))
        return [next(computed) if is_expr(item) else item for item in self]


def are_built_in(roots: list[Expr], inputs: Collection[str]) -> bool:
    """True if the roots read only the expressions named in `inputs`, and all later steps may run in the client."""
    return all(expr._name in inputs or _is_built_in(expr) for expr in walk(roots, stop_at=inputs))


def _is_built_in(expr: Expr) -> bool:
    """True for one of Dask's own steps that reads no source, and calls no function of the user."""
    operation = operation_of(expr)
    is_from_dask = type(expr).__module__.startswith(f"{PACKAGE}.")
    if not is_from_dask or not expr.dependencies():
        return False
    if operation.startswith(_WORKER_ONLY_PREFIXES) and operation not in _CONVERSIONS:
        return False
    return all(is_expr(operand) or is_plain(operand) for operand in expr.operands)


def is_plain(value: object) -> bool:
    """True for an argument that is only data."""
    if type(value) is dict:
        return all(map(is_plain, value.items()))
    if type(value) is list or type(value) is tuple or type(value) is set:
        return all(map(is_plain, value))
    return isinstance(value, _PLAIN_TYPES) or any(value is dtype for dtype in _DTYPE_CLASSES)
