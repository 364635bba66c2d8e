"""Compares the SQL engine's result with the result of Python tasks, for `starling.native: compare`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pandas as pd

from starling._frames.dtypes import dtypes_of
from starling._frames.expressions import Expr, ndim_of, walk

_TOLERANCES: Final = {"float32": 1e-4, "float64": 1e-9}
"""Floats are compared with a tolerance, since their sums depend on the order of the terms."""


def tolerance_for(roots: list[Expr]) -> float:
    """Returns the tolerance for the least precise floats in any step. The result's dtype does not suffice: Dask's mean
    of `float32` is a `float64`, but no more precise than its input."""
    for expr in walk(roots):
        is_frame_or_series = ndim_of(expr) and hasattr(expr._meta, "index")
        if is_frame_or_series and any(str(dtype) == "float32" for dtype in dtypes_of(expr._meta)):
            return _TOLERANCES["float32"]
    return _TOLERANCES["float64"]


def difference(native: Any, expected: Any, tolerance: float) -> str | None:
    """Describes the first difference in values, dtypes, names, labels or order. Returns None if there is none."""
    # `categorize` computes a tuple whose first item maps each column to its distinct values.
    if type(expected) is tuple and expected and type(expected[0]) is dict:
        return _compare_categories(native, expected, tolerance)
    if not isinstance(expected, (pd.DataFrame, pd.Series, pd.Index)):
        return difference(pd.Series([native]), pd.Series([expected]), tolerance)
    if type(native) is not type(expected):
        return f"a {type(native).__name__} instead of a {type(expected).__name__}"
    return _compare_frames(_move_index_to_columns(native), _move_index_to_columns(expected), tolerance)


def difference_of_partitions(native: Sequence[Any], expected: Sequence[Any], tolerance: float) -> str | None:
    """Like :func:`difference` for the concatenated partitions, whose lengths must also match."""
    if not isinstance(expected[0], (pd.DataFrame, pd.Series)):
        for native_value, expected_value in zip(native, expected, strict=False):
            if problem := difference(native_value, expected_value, tolerance):
                return problem
        return None
    native_lengths = [len(partition) for partition in native]
    expected_lengths = [len(partition) for partition in expected]
    if native_lengths != expected_lengths:
        return f"partitions of {native_lengths} rows instead of {expected_lengths}"
    return difference(pd.concat(native), pd.concat(expected), tolerance)


def _compare_categories(native: tuple[Any, ...], expected: tuple[Any, ...], tolerance: float) -> str | None:
    """Ignores the order of each column's values, since `categorize` sorts them afterwards."""
    for label in expected[0]:
        native_values = pd.Index(native[0][label]).sort_values()
        expected_values = pd.Index(expected[0][label]).sort_values()
        if problem := difference(native_values, expected_values, tolerance):
            return problem
    return None


def _compare_frames(native: pd.DataFrame, expected: pd.DataFrame, tolerance: float) -> str | None:
    try:
        pd.testing.assert_frame_equal(native, expected, check_exact=False, rtol=tolerance, atol=tolerance)
        # Only floats may differ within the tolerance.
        exact = [position for position, dtype in enumerate(expected.dtypes) if str(dtype) not in _TOLERANCES]
        pd.testing.assert_frame_equal(native.iloc[:, exact], expected.iloc[:, exact], check_exact=True)
    except AssertionError as error:
        return str(error)
    return None


def _move_index_to_columns(data: pd.DataFrame | pd.Series | pd.Index) -> pd.DataFrame:
    frame = data if data.ndim == 2 else data.to_frame()
    # `Index.to_frame` has already made columns of the labels.
    return frame.reset_index(drop=isinstance(data, pd.Index), allow_duplicates=True)
