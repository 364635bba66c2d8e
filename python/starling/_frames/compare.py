"""Compares a result of the engine with that of Python's tasks, for the setting `compare`."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pandas as pd

_TOLERANCES: Final = {"float32": 1e-4, "float64": 1e-9}
"""Sums of floats depend on the order of their terms."""


def difference(native: Any, expected: Any) -> str | None:
    """None if values, dtypes and names agree. The order of rows and unnamed labels do not count."""
    if not isinstance(expected, (pd.DataFrame, pd.Series, pd.Index)):
        return difference(pd.Series([native]), pd.Series([expected]))
    if type(native) is not type(expected):
        return f"a {type(native).__name__} instead of a {type(expected).__name__}"
    left, right = _sorted_rows(native), _sorted_rows(expected)
    tolerance = max((_TOLERANCES.get(str(dtype), 0.0) for dtype in right.dtypes), default=0.0)
    try:
        pd.testing.assert_frame_equal(left, right, check_exact=not tolerance, **_within(tolerance))
        exact = [at for at, dtype in enumerate(right.dtypes) if str(dtype) not in _TOLERANCES]
        pd.testing.assert_frame_equal(left.iloc[:, exact], right.iloc[:, exact], check_exact=True)
    except AssertionError as error:
        return str(error)
    return None


def _within(tolerance: float) -> dict[str, float]:
    return {"rtol": tolerance, "atol": tolerance} if tolerance else {}


def _sorted_rows(data: Any) -> pd.DataFrame:
    frame = data if data.ndim == 2 else data.to_frame()
    is_accidental = list(frame.index.names) == [None] and frame.index.dtype.kind == "i"
    frame = frame.reset_index(drop=is_accidental, allow_duplicates=True)
    # Floats come last and are rounded, so that their last digits do not decide.
    columns = sorted((column for _, column in frame.items()), key=lambda column: str(column.dtype) not in _TOLERANCES)
    keys = [_sort_key(column) for column in columns]
    return frame.iloc[np.lexsort(keys)].reset_index(drop=True) if keys else frame


def _sort_key(column: pd.Series) -> Any:
    if str(column.dtype) in _TOLERANCES:
        with np.errstate(over="ignore"):
            return column.to_numpy().astype("float32")
    return pd.factorize(column.astype(str) if column.dtype == object else column, sort=True)[0]
