"""Corrects what Dask concludes from the sample of a sort: its divisions, and whether it can skip the shuffle.

Dask samples the key column alone, for which its optimizer may fuse files. So it may judge other partitions than those
that it then sorts. It also ignores missing keys, which belong at one end of the result.
"""

from __future__ import annotations

import contextlib
import itertools
from typing import Any, ClassVar

import dask.base
import pandas as pd

from starling._dask_compat.expressions import Blockwise, FrameBase, new_collection
from starling._frames.dtypes import can_hold_missing
from starling._frames.expressions import Expr, divisions_of, operation_of
from starling._frames.task_order import is_pandas
from starling._protocol.portable_functions import PortableFunction


class KeyBounds(Blockwise):  # type: ignore[misc]
    """The least and the greatest key of each partition, or None if it is empty or has a missing key."""

    _parameters: ClassVar = ["frame"]

    @property
    def _meta(self) -> Any:
        return self.frame._meta

    @staticmethod
    @PortableFunction
    def operation(keys: Any) -> list[Any] | None:
        if len(keys) == 0 or keys.hasnans:
            return None
        keys = pd.Series(keys.array)
        keys = keys.cat.as_ordered() if keys.dtype == "category" else keys
        return list(pd.Series([keys.min(), keys.max()]))


def calculate_divisions(
    by_dask: Any, frame: Expr, keys: Expr, npartitions: int, ascending: bool, *options: Any
) -> tuple[list[Any], list[Any], list[Any], bool]:
    """The sampled divisions, the bounds of the input partitions, and whether these are in order already."""
    dtype = keys._meta.dtype
    try:
        divisions, mins, maxes, is_sorted = by_dask(frame, keys, npartitions, ascending, *options)
    except (TypeError, NotImplementedError):
        # Dask cannot merge samples with NaT or NA, as those of strings, or of a partition without any key.
        # Dask promises this error for a computed series of strings or objects.
        is_refused = dtype.kind not in "iufmM" and operation_of(keys) != "Projection"
        if is_refused or not (is_pandas(keys) and can_hold_missing(dtype)):
            raise
        present = new_collection(keys).dropna().expr
        (divisions, mins, maxes, _), is_sorted = by_dask(frame, present, npartitions, ascending, *options), False
    if not is_pandas(frame):
        return divisions, mins, maxes, is_sorted
    if not isinstance(dtype, pd.CategoricalDtype):
        # Objects may be incomparable.
        with contextlib.suppress(TypeError):
            divisions = _cover_keys(divisions, [key for key in (*mins, *maxes) if pd.isna(key) is not True])
    if not is_sorted or npartitions != frame.npartitions:
        return divisions, mins, maxes, False
    if npartitions == 1 or (len(mins) == npartitions and not can_hold_missing(dtype)):
        return divisions, mins, maxes, True
    bounds = _compute_bounds(keys)
    if len(bounds) != npartitions or None in bounds or not _are_in_order(bounds, dtype, ascending):
        return divisions, mins, maxes, False
    return divisions, [low for low, _ in bounds], [high for _, high in bounds], True


def _cover_keys(divisions: list[Any], bounds: list[Any]) -> list[Any]:
    """Makes the divisions span all keys. Dask's are missing or out of order if a partition has only missing keys, and
    are shifted by the offset of a time zone."""
    if not bounds:
        return divisions
    low, high = min(bounds), max(bounds)
    known = sorted(key for key in divisions if pd.isna(key) is not True)
    if len(known) == len(divisions) and known == divisions and known[0] <= low and high <= known[-1]:
        return divisions
    inner = (key for key in dict.fromkeys(known[1:-1]) if low < key <= high)
    return [low, *inner, high]


def _compute_bounds(keys: Expr) -> list[Any]:
    """Computes `KeyBounds` without the stage of the optimizer that fuses files."""
    bounds = KeyBounds(keys)
    # Simplifying selects the column in the sources. It could also move a filter before an earlier sort, and so change
    # the partitions of that.
    lowered = (bounds if divisions_of(keys) is None else bounds.simplify()).lower_completely()
    return list(dask.base.get_scheduler(cls=FrameBase)(lowered.__dask_graph__(), lowered.__dask_keys__()))


def _are_in_order(bounds: list[Any], dtype: Any, ascending: bool) -> bool:
    """True if each partition ends before the next one begins."""
    if isinstance(dtype, pd.CategoricalDtype):
        bounds = [dtype.categories.get_indexer(pair) for pair in bounds]
        if min(map(min, bounds)) < 0:
            return False
    bounds = bounds if ascending else bounds[::-1]
    return all(high < low for (_, high), (low, _) in itertools.pairwise(bounds))
