"""Patches Dask and xarray to use distributed locks when they write files.

Both use a distributed lock only with a `distributed` client, and otherwise a process-local lock. This is not
configurable, so the functions that choose the lock are wrapped. If a release lacks one of them, its public write
functions raise an error. The wrappers have no effect with other schedulers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from starling._core import task_context
from starling._dask_compat import patching
from starling._dask_compat.patches import PATCHES
from starling._dask_hooks.scheduler import computes_on_cluster
from starling.lock import _FileLock

_LOCK_ADVICE: Final = "pass lock=starling.Lock(), or lock=False if concurrent writes are safe"


def _choose_dask_lock(
    original: Callable[..., Any], collection: Any = None, scheduler: Any = None, *args: Any, **kwargs: Any
) -> Any:
    return (
        _FileLock() if computes_on_cluster(scheduler, collection) else original(collection, scheduler, *args, **kwargs)
    )


def _store_with_lock(store: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    call = patching.bind_call(store, args, kwargs)
    if call.arguments["lock"] is True and computes_on_cluster(kwargs.get("scheduler")):
        call.arguments["lock"] = _FileLock()
    return store(*call.args, **call.kwargs)


def _guard_store(store: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if patching.bind_call(store, args, kwargs).arguments["lock"] is True and computes_on_cluster(
        kwargs.get("scheduler")
    ):
        patching.refuse_without(PATCHES["store_guard"].guards, "`store` cannot lock its target", _LOCK_ADVICE)
    return store(*args, **kwargs)


def _guard_hdf(to_hdf: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    arguments = patching.bind_call(to_hdf, args, kwargs).arguments
    if arguments["lock"] in (None, True) and computes_on_cluster(arguments["scheduler"]):
        patching.refuse_without(PATCHES["hdf_guard"].guards, "`to_hdf` cannot lock its file", _LOCK_ADVICE)
    return to_hdf(*args, **kwargs)


def _name_scheduler(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    # Unless xarray's lock factory is patched too, returning "distributed" would make every write import that package.
    is_ours = not args and not kwargs and computes_on_cluster() and not patching.find_problem("xarray_lock_maker")
    with task_context.ignoring_client_use():
        return "distributed" if is_ours else original(*args, **kwargs)


def _choose_lock_maker(original: Callable[..., Any], scheduler: str | None = None, *args: Any, **kwargs: Any) -> Any:
    return (
        _FileLock.of if scheduler == "distributed" and computes_on_cluster() else original(scheduler, *args, **kwargs)
    )


def _guard_netcdf(write: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if computes_on_cluster() and _has_chunks(args[0] if args else kwargs.get("datasets")):
        workaround = "call .compute() before the write, use to_zarr"
        patching.refuse_without(PATCHES["dataset_guard"].guards, "xarray cannot lock the netCDF file", workaround)
    return write(*args, **kwargs)


def _has_chunks(data: Any) -> bool:
    import xarray
    from dask.base import is_dask_collection

    if hasattr(xarray, "DataTree") and isinstance(data, xarray.DataTree):
        return any(is_dask_collection(node.to_dataset()) for node in data.subtree)
    if isinstance(data, (xarray.Dataset, xarray.DataArray)):
        return bool(is_dask_collection(data))
    return any(map(is_dask_collection, data or ()))


def _keep_scipy_file_open(original: Callable[..., Any], dataset: Any, engine: str, *args: Any, **kwargs: Any) -> Any:
    """Disables autoclose for the `scipy` engine, which xarray rejects on a cluster. Requires the `scipy_variable`
    patch."""
    if engine == "scipy" and computes_on_cluster() and not patching.find_problem("scipy_variable"):
        return False
    return original(dataset, engine, *args, **kwargs)


def _compute_scipy_variable(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Computes a variable on the cluster, for the client to write: SciPy holds the whole file in one process's
    memory."""
    target, values = original(*args, **kwargs)
    return target, values.compute() if hasattr(values, "__dask_graph__") and computes_on_cluster() else values


def _compute_scipy_dataset(to_netcdf: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Like :func:`_compute_scipy_variable`, for xarray releases that reject the engine in `to_netcdf` itself."""
    try:
        return to_netcdf(*args, **kwargs)
    except NotImplementedError as error:
        call = patching.bind_call(to_netcdf, args, kwargs)
        if not ("scipy backend" in str(error) and call.arguments["compute"] and computes_on_cluster()):
            raise
    call.arguments["dataset"] = call.arguments["dataset"].compute()
    return to_netcdf(*call.args, **call.kwargs)


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "dask_lock": _choose_dask_lock,
    "hdf_lock": _choose_dask_lock,
    "store_lock": _store_with_lock,
    "store_guard": _guard_store,
    "hdf_guard": _guard_hdf,
    "xarray_scheduler": _name_scheduler,
    "xarray_scheduler_private": _name_scheduler,
    "xarray_lock_maker": _choose_lock_maker,
    **dict.fromkeys(("dataset_guard", "data_array_guard", "data_tree_guard", "mfdataset_guard"), _guard_netcdf),
    "scipy_autoclose": _keep_scipy_file_open,
    "scipy_variable": _compute_scipy_variable,
    "scipy_to_netcdf": _compute_scipy_dataset,
}
