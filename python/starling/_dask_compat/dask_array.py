"""Replaces the rechunk method `p2p` of the package dask-array, which needs Dask's own scheduler, by `tasks`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from starling._dask_compat import patching


def replace_p2p_while(is_active: Callable[[], object]) -> None:
    """Applies the patch, now or when the package is imported."""
    patching.attach_all({"dask_array_rechunk": _lower_by_tasks}, is_active)


def _lower_by_tasks(lower: Callable[[Any], Any], rechunk: Any) -> Any:
    module = sys.modules["dask_array._rechunk"]
    lowered = lower(rechunk)
    if isinstance(lowered, module.P2PRechunk):
        return module.TasksRechunk(lowered.array, lowered.chunks, lowered.threshold, lowered.block_size_limit)
    return lowered
