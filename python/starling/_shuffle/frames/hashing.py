"""Computes the target partition of each row in a shuffle by columns, as Dask does. For a small partition, Dask's task
spends most of its time on selecting columns and on `meta`."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pandas as pd
from dask.dataframe.utils import meta_nonempty

from starling._dask_compat.frames import TARGETS, partitioning_index
from starling._dask_compat.graphs import Task, TaskRef
from starling._frames.expressions import Expr, options_of
from starling._protocol.portable_functions import PortableFunction

_PARTITIONS_MIN: Final = 32
"""Fewer tasks save less than the self-check costs."""
_CHECK_COUNT: Final = 2**31 - 2


def targets_task(by_dask: Any, expr: Expr, key: Any, partition: int, *unknown: Any) -> Task:
    """Wraps `AssignPartitioningIndex._task`."""
    cache: dict[str, Any] = expr.__dict__
    if "_starling_casts" not in cache:
        cache["_starling_casts"] = _find_casts(expr) if expr.npartitions >= _PARTITIONS_MIN else None
    if (casts := cache["_starling_casts"]) is None or unknown:
        return by_dask(expr, key, partition, *unknown)
    return Task(key, assign_targets, TaskRef((expr.frame._name, partition)), casts, expr.npartitions_out)


def _find_casts(expr: Expr) -> tuple[tuple[str, bool], ...] | None:
    """Each key column, and whether it is hashed as floats. None unless that gives Dask's result for a few rows."""
    options, meta = options_of(expr), expr.frame._meta
    names = options.get("partitioning_index")
    if type(meta) is not pd.DataFrame or not isinstance(names, list) or options.get("index_shuffle"):
        return None
    try:
        if not all(type(name) is str and name in meta.columns and name != meta.index.name for name in names):
            return None
        dtypes = [options["meta"][name].dtype for name in names]
        values = (dtype.categories.dtype if isinstance(dtype, pd.CategoricalDtype) else dtype for dtype in dtypes)
        casts = tuple(zip(names, map(pd.api.types.is_numeric_dtype, values), strict=True))
        rows = meta_nonempty(meta)
        expected = expr.operation(rows, names, options["index_name"], _CHECK_COUNT, options["meta"], False)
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
