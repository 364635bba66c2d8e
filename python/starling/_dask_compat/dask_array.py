"""Replaces the rechunk method `p2p` of the package dask-array, which needs Dask's own scheduler, by `tasks`."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from starling._dask_compat import import_hooks


def replace_p2p_while(is_active: Callable[[], object]) -> None:
    """Applies the patch, now or when the package is imported. A release without its targets stays as it is."""

    def patch(module: Any) -> None:
        if not all(hasattr(module, name) for name in ("Rechunk", "P2PRechunk", "TasksRechunk")):
            return
        lower = module.Rechunk._lower

        @functools.wraps(lower)
        def lower_by_tasks(self: Any) -> Any:
            lowered = lower(self)
            if is_active() and isinstance(lowered, module.P2PRechunk):
                return module.TasksRechunk(lowered.array, lowered.chunks, lowered.threshold, lowered.block_size_limit)
            return lowered

        module.Rechunk._lower = lower_by_tasks

    import_hooks.after_import("dask_array._rechunk", patch)
