"""Finds the divisions of `from_pandas` by arithmetic, if the labels are distinct.

Dask makes a Python object of each label, and sorts them all.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pandas as pd

from starling import _fallbacks

Divisions = tuple[list[Any], list[int]]
"""The first label of each partition and the last label of all; the first row of each and the number of rows."""
ByDask = Callable[..., Divisions]

_ROWS_MIN: Final = 10_000


def division_locations(
    by_dask: ByDask, seq: Any, npartitions: Any = None, chunksize: Any = None, *args: Any, **kwargs: Any
) -> Divisions:
    attempt = _fallbacks.Attempt("the divisions of from_pandas")
    with attempt:
        is_candidate = not args and not kwargs and _is_long_and_distinct(seq) and _agrees_with(by_dask)
        if is_candidate and (divisions := _from_boundaries(by_dask, seq, npartitions, chunksize)):
            return divisions
    divisions = by_dask(seq, npartitions, chunksize, *args, **kwargs)
    attempt.report_failure()
    return divisions


def _is_long_and_distinct(labels: Any) -> bool:
    has_integers = type(labels) in (pd.Index, pd.RangeIndex) and labels.dtype == np.int64
    if not (has_integers or type(labels) is pd.DatetimeIndex) or len(labels) < _ROWS_MIN:
        return False
    # The first check also answers the second, without a hash table.
    return bool(labels.is_monotonic_increasing and labels.is_unique)


def _from_boundaries(by_dask: ByDask, labels: pd.Index, npartitions: Any, chunksize: Any) -> Divisions | None:
    starts = _first_rows(len(labels), npartitions, chunksize)
    last = len(labels) - 1
    if not starts or starts[-1] == last:
        return None
    # Dask chooses the types of the labels. With a partition for each, it repeats only the last.
    divisions, _ = by_dask(labels.take([*starts, last]), chunksize=1)
    return divisions[:-1], [*starts, len(labels)]


def _first_rows(rows: int, npartitions: Any, chunksize: Any) -> list[int]:
    """Empty for arguments that are invalid or unusual."""
    if type(npartitions) is int and chunksize is None and 0 < npartitions <= rows:
        size, longer = divmod(rows, npartitions)
        return [number * size + min(number, longer) for number in range(npartitions)]
    if type(chunksize) is int and npartitions is None and chunksize > 0:
        return list(range(0, rows, chunksize))
    return []


@functools.cache
def _agrees_with(by_dask: ByDask) -> bool:
    """False if the installed release cuts frames elsewhere, or if the types of its labels depend on the index."""
    labels = pd.RangeIndex(100, 123)
    for cut in (5, None), (None, 5):
        found, expected = _from_boundaries(by_dask, labels, *cut), by_dask(labels, *cut)
        if found is None or found != expected or type(found[0][0]) is not type(expected[0][0]):
            return False
    return True
