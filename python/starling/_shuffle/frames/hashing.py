"""Computes the target partition of each row in a shuffle by columns, as Dask does. For a small partition, Dask's task
spends most of its time on selecting columns and on `meta`."""

from __future__ import annotations

from typing import Final

import numpy as np
import pandas as pd
from dask.dataframe.utils import meta_nonempty

from starling._dask_compat.expressions import AssignPartitioningIndex, is_missing
from starling._dask_compat.frames import TARGETS, partitioning_index
from starling._dask_compat.fused_tasks import replace_steps, with_call
from starling._dask_compat.graphs import Graph, Lowered, Task
from starling._protocol.portable_functions import PortableFunction

_PARTITIONS_MIN: Final = 32
"""Fewer tasks save less than the self-check costs."""
_CHECK_COUNT: Final = 2**31 - 2


def hash_directly(lowered: Lowered) -> Graph:
    """A lowering pass."""
    operation = None if is_missing(AssignPartitioningIndex) else getattr(AssignPartitioningIndex, "operation", None)
    return replace_steps(lowered.graph, lambda function: function is operation, _replace_tasks)


def _replace_tasks(tasks: list[Task]) -> list[Task] | None:
    if len(tasks) < _PARTITIONS_MIN or (casts := _find_casts(tasks[0])) is None:
        return None
    return [with_call(task, assign_targets, task.args[0], casts, task.args[3]) for task in tasks]


def _find_casts(task: Task) -> tuple[tuple[str, bool], ...] | None:
    """Each key column, and whether it is hashed as floats. None unless that gives Dask's result for a few rows."""
    try:
        _, names, column, _, meta, is_by_index = task.args
        if type(meta) is not pd.DataFrame or not isinstance(names, list) or is_by_index or task.kwargs:
            return None
        if not all(type(name) is str and name in meta.columns and name != meta.index.name for name in names):
            return None
        dtypes = [meta[name].dtype for name in names]
        values = (dtype.categories.dtype if isinstance(dtype, pd.CategoricalDtype) else dtype for dtype in dtypes)
        casts = tuple(zip(names, map(pd.api.types.is_numeric_dtype, values), strict=True))
        rows = meta_nonempty(meta)
        expected = task.func(rows, names, column, _CHECK_COUNT, meta, False)
        return casts if assign_targets(rows, casts, _CHECK_COUNT).equals(expected) else None
    except Exception:
        # Dask has changed, or will report the error itself.
        return None


@PortableFunction
def assign_targets(frame: pd.DataFrame, casts: tuple[tuple[str, bool], ...], count: int) -> pd.DataFrame:
    keys = [frame[name].astype(np.float64, errors="ignore") if is_cast else frame[name] for name, is_cast in casts]
    table = keys[0].to_frame(0) if len(keys) == 1 else pd.concat(keys, axis=1, ignore_index=True)
    result = frame.copy(deep=False)
    result[TARGETS] = partitioning_index(table, count).to_numpy()
    return result
