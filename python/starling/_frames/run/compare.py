"""Compares the SQL engine's result with the result of Python tasks, for `starling.native: compare`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import pandas as pd

from starling._frames.dtypes import dtypes_of
from starling._frames.expressions import Expr, ndim_of, walk

_TOLERANCES: Final = {"float32": 1e-4, "float64": 1e-9}
"""Sums of floats depend on the order of their terms."""


def tolerance_for(roots: list[Expr]) -> float:
    """Dask's mean of `float32` is a double, but no more precise than its input."""
    metas = (expr._meta for expr in walk(roots) if ndim_of(expr) and hasattr(expr._meta, "index"))
    return _TOLERANCES[
        "float32" if any(str(item) == "float32" for meta in metas for item in dtypes_of(meta)) else "float64"
    ]


def difference(native: Any, expected: Any, tolerance: float) -> str | None:
    """Describes the first difference in values, dtypes, names, labels or order. None if there is none."""
    if type(expected) is tuple and expected and type(expected[0]) is dict:
        # The values that `categorize` has found, and goes on to sort.
        pairs = ([pd.Index(it[0][label]).sort_values() for it in (native, expected)] for label in expected[0])
        return next(filter(None, (difference(left, right, tolerance) for left, right in pairs)), None)
    if not isinstance(expected, (pd.DataFrame, pd.Series, pd.Index)):
        return difference(pd.Series([native]), pd.Series([expected]), tolerance)
    if type(native) is not type(expected):
        return f"a {type(native).__name__} instead of a {type(expected).__name__}"
    left, right = _with_labels(native), _with_labels(expected)
    try:
        pd.testing.assert_frame_equal(left, right, check_exact=False, rtol=tolerance, atol=tolerance)
        exact = [i for i, dtype in enumerate(right.dtypes) if str(dtype) not in _TOLERANCES]
        pd.testing.assert_frame_equal(left.iloc[:, exact], right.iloc[:, exact], check_exact=True)
    except AssertionError as error:
        return str(error)
    return None


def difference_of_partitions(native: Sequence[Any], expected: Sequence[Any], tolerance: float) -> str | None:
    """Like :func:`difference` for the concatenated partitions, whose sizes must also match."""
    if not isinstance(expected[0], (pd.DataFrame, pd.Series)):
        return next(filter(None, map(partial(difference, tolerance=tolerance), native, expected)), None)
    sizes = [list(map(len, item)) for item in (native, expected)]
    if sizes[0] != sizes[1]:
        return f"partitions of {sizes[0]} rows instead of {sizes[1]}"
    return difference(pd.concat(native), pd.concat(expected), tolerance)


def _with_labels(data: Any) -> pd.DataFrame:
    frame = data if data.ndim == 2 else data.to_frame()
    return frame.reset_index(drop=isinstance(data, pd.Index), allow_duplicates=True)
