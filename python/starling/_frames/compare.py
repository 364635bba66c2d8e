"""Compares a result of the engine with that of Python's tasks, for the setting `compare`."""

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
        "float32" if any(str(it) == "float32" for meta in metas for it in dtypes_of(meta)) else "float64"
    ]


def difference(native: Any, expected: Any, tolerance: float) -> str | None:
    """None if values, dtypes, names, labels and order agree."""
    if not isinstance(expected, (pd.DataFrame, pd.Series, pd.Index)):
        return difference(pd.Series([native]), pd.Series([expected]), tolerance)
    if type(native) is not type(expected):
        return f"a {type(native).__name__} instead of a {type(expected).__name__}"
    left, right = _with_labels(native), _with_labels(expected)
    try:
        pd.testing.assert_frame_equal(left, right, check_exact=False, rtol=tolerance, atol=tolerance)
        exact = [at for at, dtype in enumerate(right.dtypes) if str(dtype) not in _TOLERANCES]
        pd.testing.assert_frame_equal(left.iloc[:, exact], right.iloc[:, exact], check_exact=True)
    except AssertionError as error:
        return str(error)
    return None


def difference_of_partitions(native: Sequence[Any], expected: Sequence[Any], tolerance: float) -> str | None:
    """None if the partitions have the same sizes, and together the same rows."""
    if not isinstance(expected[0], (pd.DataFrame, pd.Series)):
        return next(filter(None, map(partial(difference, tolerance=tolerance), native, expected)), None)
    sizes = [list(map(len, each)) for each in (native, expected)]
    if sizes[0] != sizes[1]:
        return f"partitions of {sizes[0]} rows instead of {sizes[1]}"
    return difference(pd.concat(native), pd.concat(expected), tolerance)


def _with_labels(data: Any) -> pd.DataFrame:
    frame = data if data.ndim == 2 else data.to_frame()
    return frame.reset_index(drop=isinstance(data, pd.Index), allow_duplicates=True)
