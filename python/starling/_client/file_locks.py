"""Has Dask and xarray take locks of the whole cluster when they write files.

Both do so only for a client of `distributed`, and otherwise take locks of one process. They have no setting for that,
so their functions that choose are wrapped. The wrappers change nothing while another scheduler computes.
"""

from __future__ import annotations

import sys
import types
from collections.abc import Callable
from typing import Any

from starling._client import import_hooks
from starling._core.client_base import ClientBase
from starling._core.open_clients import _Scheduler
from starling.lock import _FileLock

_is_installed = False


def install() -> None:
    """Wraps the functions, now or when their modules are imported."""
    global _is_installed
    if not _is_installed:
        _is_installed = True
        import_hooks.after_import("dask.utils", _in_dask)
        import_hooks.after_import("xarray.backends.locks", _in_xarray)
        import_hooks.after_import("xarray.backends.writers", _in_xarray_writers)
        import_hooks.after_import("xarray.backends.scipy_", _in_xarray_scipy)


def _is_ours(scheduler: Any = None, collection: Any = None) -> bool:
    """True if Dask would compute on a cluster of Starling."""
    if (base := sys.modules.get("dask.base")) is None:
        return False
    get = base.get_scheduler(scheduler=scheduler, collections=[collection])
    return isinstance(getattr(get, "__self__", get), (ClientBase, _Scheduler))


def _lock(name: object = None) -> Any:
    return _FileLock.of(name)


def _in_dask(utils: types.ModuleType) -> None:
    def lock(own: Callable[..., Any], collection: Any = None, scheduler: Any = None) -> Any:
        return _lock() if _is_ours(scheduler, collection) else own(collection, scheduler)

    import_hooks.wrap(utils, "get_scheduler_lock", lock)


def _in_xarray(locks: types.ModuleType) -> None:
    def scheduler(own: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return "distributed" if not args and not kwargs and _is_ours() else own(*args, **kwargs)

    def lock_maker(own: Callable[..., Any], scheduler: str | None = None) -> Any:
        return _lock if scheduler == "distributed" and _is_ours() else own(scheduler)

    # The second name is that of earlier releases.
    import_hooks.wrap(locks, "get_dask_scheduler", scheduler)
    import_hooks.wrap(locks, "_get_scheduler", scheduler)
    import_hooks.wrap(locks, "_get_lock_maker", lock_maker)


def _in_xarray_writers(writers: types.ModuleType) -> None:
    def closes_after_each_write(own: Callable[..., Any], dataset: Any, engine: str) -> Any:
        return False if engine == "scipy" and _is_ours() else own(dataset, engine)

    import_hooks.wrap(writers, "_get_netcdf_autoclose", closes_after_each_write)


def _in_xarray_scipy(scipy: types.ModuleType) -> None:
    """SciPy keeps a whole file in the memory of one process. So the cluster computes, and the client writes."""

    def prepare_variable(own: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        target, values = own(*args, **kwargs)
        return target, values.compute() if hasattr(values, "__dask_graph__") and _is_ours() else values

    import_hooks.wrap(getattr(scipy, "ScipyDataStore", None), "prepare_variable", prepare_variable)
