"""Lets numbagg compile through `_dask_compat/numba_cache.py` while a client is open, and in the processes of tasks."""

from __future__ import annotations

import types
from typing import Any

from starling._core import open_clients
from starling._dask_compat import patching
from starling._dask_compat.switches import Switch


def install() -> None:
    patching.replace("numbagg_compiler", _CachingNumba)


class _CachingNumba:
    """Stands for the module, in numbagg only."""

    def __init__(self, numba: types.ModuleType) -> None:
        self._numba = numba

    def guvectorize(self, *args: object, **options: object) -> Any:
        from starling._dask_compat import block_functions, numba_cache

        # With `fastmath`, other code has the same symbols. With `cache`, the user has chosen Numba's own.
        is_default = not options.get("fastmath") and not options.get("cache")
        is_active = open_clients.are_open and not Switch.CACHE_NUMBA_KERNELS.is_off()
        if is_active and is_default and not block_functions.why_unknown("numbagg"):
            return numba_cache.guvectorize(self._numba, *args, **options)
        return self._numba.guvectorize(*args, **options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._numba, name)
