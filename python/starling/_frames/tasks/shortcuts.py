"""Faster equivalents of functions in Dask's tasks. Each takes the same arguments, and returns None to decline."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import pandas as pd

from starling._frames.tasks.fast_paths import run_fast_path
from starling._protocol.portable_functions import PortableFunction

_GROUPS_MAX: Final = 1_000_000
"""Beyond this, pandas may compute with numexpr."""


@PortableFunction
def call_shortcut(shortcut: Callable[..., Any], original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls `original` if `shortcut` declines or fails. So any error that the program gets is the original's."""
    return run_fast_path(
        f"the shortcut {shortcut.__name__}", lambda: shortcut(*args, **kwargs), lambda: original(*args, **kwargs)
    )


@PortableFunction
def slice_sorted(rows: Any, start: Any, stop: Any, includes_stop: bool) -> Any:
    """Dask's `boundary_slice`, by binary search. `loc` builds a hash table of the index, and does so twice."""
    if (keys := _integer_keys(rows)) is None or not rows.index.is_monotonic_increasing:
        return None
    low, high = _integer_key(start, rows.index), _integer_key(stop, rows.index)
    if low is None or high is None:
        return None
    first = keys.searchsorted(low)
    rows = rows.iloc[first : keys.searchsorted(high, "right")]
    # Dask slices twice too. Before pandas 3, that decides whether an assignment to the result warns.
    return rows if includes_stop else rows.iloc[: max(keys.searchsorted(high) - first, 0)]


@PortableFunction
def sort_by_index(rows: Any, **options: Any) -> Any:
    """A stable `sort_index`. NumPy sorts integers with SIMD, but not stably, so each key gets its position as its low
    bits."""
    if options != {"kind": "stable"} or (keys := _integer_keys(rows)) is None:
        return None
    if rows.index.is_monotonic_increasing or rows.index.hasnans:
        return None
    distances = (keys - keys.min()).view(np.uint64)
    position_bits = len(keys).bit_length()
    if int(distances.max()).bit_length() + position_bits > 64:
        # Times are often multiples of a coarser unit.
        distances //= np.gcd.reduce(distances)
        if int(distances.max()).bit_length() + position_bits > 64:
            return None
    packed = distances << np.uint64(position_bits) | np.arange(len(keys), dtype=np.uint64)
    packed.sort()
    return rows.take((packed & np.uint64(2**position_bits - 1)).view(np.int64))


@PortableFunction
def _integer_keys(rows: Any) -> np.ndarray | None:
    """The index of a partition that has rows, if it holds times or `int64`."""
    if type(rows) not in (pd.DataFrame, pd.Series) or not len(rows):
        return None
    if type(rows.index) is pd.DatetimeIndex:
        return np.asarray(rows.index.asi8)
    return np.asarray(rows.index) if type(rows.index) is pd.Index and rows.index.dtype == np.int64 else None


@PortableFunction
def _integer_key(label: Any, index: pd.Index) -> np.int64 | None:
    """A label on the scale of :func:`_integer_keys`, if it has an exact value there."""
    if type(index) is not pd.DatetimeIndex:
        is_int64 = type(label) in (int, np.int64) and -(2**63) <= int(label) < 2**63
        return np.int64(label) if is_int64 else None
    # With pytz, each offset of a zone has its own object.
    if type(label) is not pd.Timestamp or str(label.tz) != str(index.tz):
        return None
    try:
        rounded = label.as_unit(index.unit)
    except pd.errors.OutOfBoundsDatetime:
        return None
    return np.int64(rounded.asm8.view(np.int64)) if rounded == label else None


@PortableFunction
def aggregate_with_shortcuts(
    shortcuts: Sequence[tuple[Any, Any]], aggregate: Callable[..., Any], chunks: list[Any], /, **options: Any
) -> Any:
    """The last task of `groupby.agg`, with pairs of a function that finalizes columns and its shortcut."""
    finalizers = []
    for label, function, arguments in options["finalize_funcs"]:
        for original, shortcut in shortcuts:
            if function is original:
                function = functools.partial(call_shortcut, shortcut, original)
        finalizers.append((label, function, arguments))
    return aggregate(chunks, **options | {"finalize_funcs": finalizers})


@PortableFunction
def finalize_var(sums: Any, count_column: str, sum_column: str, sum2_column: str, **options: Any) -> pd.Series | None:
    """Dask's formula on arrays. Its assignments through masks take milliseconds for each column."""
    if type(sums) is not pd.DataFrame or len(sums) > _GROUPS_MAX or not options.keys() <= {"ddof"}:
        return None
    columns, ddof = [sums[name] for name in (count_column, sum_column, sum2_column)], options.get("ddof", 1)
    is_plain = all(column.dtype in (np.int64, np.float32, np.float64) for column in columns)
    if not is_plain or columns[0].dtype != np.int64 or type(ddof) is not int:
        return None
    count, total, squares = (column.to_numpy() for column in columns)
    with np.errstate(all="ignore"):
        variance = (squares - total**2 / count) / np.maximum(count - ddof, 0)
    variance[count == ddof] = np.nan
    return pd.Series(variance, sums.index, copy=False)


@PortableFunction
def finalize_std(sums: Any, **options: Any) -> pd.Series | None:
    variance = finalize_var(sums, **options)
    return None if variance is None else pd.Series(np.sqrt(variance.to_numpy()), sums.index, copy=False)
