"""Computes the target partition of each row in a shuffle by columns, with the same result as Dask.

For a small partition, Dask's own task spends most of its time on selecting columns and on casting `meta`.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import numpy as np
import pandas as pd
from dask.dataframe.utils import meta_nonempty

from starling._dask_compat.expressions import AssignPartitioningIndex, is_missing
from starling._dask_compat.frames import TARGETS, partitioning_index
from starling._dask_compat.fused_tasks import replace_steps, with_call
from starling._dask_compat.graphs import Graph, Lowered, Task
from starling._protocol.portable_functions import PortableFunction

_Casts: TypeAlias = tuple[tuple[str, bool], ...]
"""The name of each key column, and whether it is cast to floats before it is hashed."""

_PARTITIONS_MIN: Final = 32
"""With fewer tasks, the self-check costs more than the replacement saves."""
_CHECK_TARGET_COUNT: Final = 2**31 - 2
"""The number of targets in the self-check. With so many, different hashes hardly ever give the same target."""


def hash_directly(lowered: Lowered) -> Graph:
    """The lowering pass that replaces Dask's `AssignPartitioningIndex.operation` with `assign_targets`."""
    operation = None
    if not is_missing(AssignPartitioningIndex):
        operation = getattr(AssignPartitioningIndex, "operation", None)
    return replace_steps(lowered.graph, lambda function: function is operation, _replace_tasks)


def _replace_tasks(tasks: list[Task]) -> list[Task] | None:
    """Returns the replacements for the tasks of one layer, or None to keep them."""
    if len(tasks) < _PARTITIONS_MIN:
        return None
    casts = _find_casts(tasks[0])
    if casts is None:
        return None
    replacements = []
    for task in tasks:
        partition, _, _, target_count = task.args[:4]
        replacements.append(with_call(task, assign_targets, partition, casts, target_count))
    return replacements


def _find_casts(task: Task) -> _Casts | None:
    """Returns the casts for Dask's task, or None unless `assign_targets` gives the same result for a few rows."""
    _, key_names, target_column, _, meta, is_by_index = task.args
    if type(meta) is not pd.DataFrame or not isinstance(key_names, list) or is_by_index or task.kwargs:
        return None
    if not key_names or not all(_is_key_column(name, meta) for name in key_names):
        return None
    try:
        rows = meta_nonempty(meta)
        expected = task.func(rows, key_names, target_column, _CHECK_TARGET_COUNT, meta, False)
    except (NotImplementedError, TypeError, ValueError):
        # Dask cannot build or hash example rows for some dtypes and indexes, such as an `IntervalIndex`.
        return None
    casts = tuple((name, _has_numbers(meta[name].dtype)) for name in key_names)
    actual = assign_targets(rows, casts, _CHECK_TARGET_COUNT)
    return casts if actual.equals(expected) else None


def _is_key_column(name: object, meta: pd.DataFrame) -> bool:
    """True if the name selects exactly one column, and not the index."""
    if type(name) is not str or name not in meta.columns or name == meta.index.name:
        return False
    # A repeated name, or the first level of a `MultiIndex`, selects a frame.
    return isinstance(meta[name], pd.Series)


def _has_numbers(dtype: object) -> bool:
    """Dask hashes such a column as floats, so that equal numbers of different dtypes reach the same target."""
    if isinstance(dtype, pd.CategoricalDtype):
        dtype = dtype.categories.dtype
    return bool(pd.api.types.is_numeric_dtype(dtype))


@PortableFunction
def assign_targets(frame: pd.DataFrame, casts: _Casts, count: int) -> pd.DataFrame:
    # Returns the frame with one more column, which has the target of each row among `count` targets.
    keys = []
    for name, is_cast in casts:
        key = frame[name]
        if is_cast:
            key = key.astype(np.float64, errors="ignore")
        keys.append(key)
    key_table = keys[0].to_frame(0) if len(keys) == 1 else pd.concat(keys, axis=1, ignore_index=True)
    result = frame.copy(deep=False)
    result[TARGETS] = partitioning_index(key_table, count).to_numpy()
    return result
