"""Compares a result of the engine with that of Python's tasks, for the setting `compare`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import pandas as pd

_TOLERANCES: Final = {"float32": 1e-4, "float64": 1e-9}
"""Sums of floats depend on the order of their terms."""


def difference(native: Any, expected: Any) -> str | None:
    """None if values, dtypes, names, labels and order agree."""
    if not isinstance(expected, (pd.DataFrame, pd.Series, pd.Index)):
        return difference(pd.Series([native]), pd.Series([expected]))
    if type(native) is not type(expected):
        return f"a {type(native).__name__} instead of a {type(expected).__name__}"
    left, right = _with_labels(native), _with_labels(expected)
    tolerance = max((_TOLERANCES.get(str(dtype), 0.0) for dtype in right.dtypes), default=0.0)
    try:
        pd.testing.assert_frame_equal(left, right, check_exact=not tolerance, **_within(tolerance))
        exact = [at for at, dtype in enumerate(right.dtypes) if str(dtype) not in _TOLERANCES]
        pd.testing.assert_frame_equal(left.iloc[:, exact], right.iloc[:, exact], check_exact=True)
    except AssertionError as error:
        return str(error)
    return None


def difference_of_partitions(native: Sequence[Any], expected: Sequence[Any]) -> str | None:
    """None if the partitions have the same sizes, and together the same rows."""
    if not isinstance(expected[0], (pd.DataFrame, pd.Series)):
        return next(filter(None, map(difference, native, expected)), None)
    sizes = [list(map(len, each)) for each in (native, expected)]
    if sizes[0] != sizes[1]:
        return f"partitions of {sizes[0]} rows instead of {sizes[1]}"
    return difference(pd.concat(native), pd.concat(expected))


def _within(tolerance: float) -> dict[str, float]:
    return {"rtol": tolerance, "atol": tolerance} if tolerance else {}


def _with_labels(data: Any) -> pd.DataFrame:
    frame = data if data.ndim == 2 else data.to_frame()
    return frame.reset_index(drop=isinstance(data, pd.Index), allow_duplicates=True)
