"""Has Dask and xarray take cluster-wide locks when they write files.

Both do so only for a client of `distributed`, and otherwise take locks of one process. They have no setting for that,
so their functions that choose are wrapped. If a release lacks one of these, its public functions refuse to write. The
wrappers change nothing while another scheduler computes.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat import patching
from starling._dask_compat.patches import PATCHES
from starling._dask_hooks.scheduler import computes_on_cluster
from starling.lock import _FileLock

_NETCDF_GUARDS: Final = ("dataset_guard", "data_array_guard", "data_tree_guard", "mfdataset_guard")
_GIVE_A_LOCK: Final = "pass lock=starling.Lock(), or lock=False if concurrent writes are safe"


@functools.cache
def install() -> None:
    """Wraps the functions, now or when their packages are imported."""
    patching.attach("dask_lock", _choose_dask_lock)
    patching.attach("hdf_lock", _choose_dask_lock)
    patching.attach("store_lock", _store_with_lock)
    patching.attach("store_guard", _guard_store)
    patching.attach("hdf_guard", _guard_hdf)
    patching.attach("xarray_scheduler", _name_scheduler)
    patching.attach("xarray_scheduler_private", _name_scheduler)
    patching.attach("xarray_lock_maker", _choose_lock_maker)
    for key in _NETCDF_GUARDS:
        patching.attach(key, _guard_netcdf)
    patching.attach("scipy_autoclose", _keep_scipy_file_open)
    patching.attach("scipy_variable", _compute_scipy_variable)
    patching.attach("scipy_to_netcdf", _compute_scipy_dataset)


def _lock(path: object = None) -> Any:
    return _FileLock.of(path)


def _bind(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> inspect.BoundArguments:
    call = inspect.signature(function).bind(*args, **kwargs)
    call.apply_defaults()
    return call


def _choose_dask_lock(
    own: Callable[..., Any], collection: Any = None, scheduler: Any = None, *args: Any, **kwargs: Any
) -> Any:
    return _lock() if computes_on_cluster(scheduler, collection) else own(collection, scheduler, *args, **kwargs)


def _store_with_lock(store: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    call = _bind(store, args, kwargs)
    if call.arguments["lock"] is True and computes_on_cluster(kwargs.get("scheduler")):
        call.arguments["lock"] = _lock()
    return store(*call.args, **call.kwargs)


def _guard_store(store: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if _bind(store, args, kwargs).arguments["lock"] is True and computes_on_cluster(kwargs.get("scheduler")):
        patching.refuse_without(PATCHES["store_guard"].guards, "`store` cannot lock its target", _GIVE_A_LOCK)
    return store(*args, **kwargs)


def _guard_hdf(to_hdf: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    given = _bind(to_hdf, args, kwargs).arguments
    if given["lock"] in (None, True) and computes_on_cluster(given["scheduler"]):
        patching.refuse_without(PATCHES["hdf_guard"].guards, "`to_hdf` cannot lock its file", _GIVE_A_LOCK)
    return to_hdf(*args, **kwargs)


def _name_scheduler(own: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    # With xarray's own maker of locks, this name would have even a write from memory import `distributed`.
    is_ours = not args and not kwargs and computes_on_cluster() and not patching.find_problem("xarray_lock_maker")
    return "distributed" if is_ours else own(*args, **kwargs)


def _choose_lock_maker(own: Callable[..., Any], scheduler: str | None = None, *args: Any, **kwargs: Any) -> Any:
    return _lock if scheduler == "distributed" and computes_on_cluster() else own(scheduler, *args, **kwargs)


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


def _keep_scipy_file_open(own: Callable[..., Any], dataset: Any, engine: str, *args: Any, **kwargs: Any) -> Any:
    """Without the patch of the variables, xarray's own function refuses this engine."""
    if engine == "scipy" and computes_on_cluster() and not patching.find_problem("scipy_variable"):
        return False
    return own(dataset, engine, *args, **kwargs)


def _compute_scipy_variable(own: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """SciPy keeps a whole file in the memory of one process. So the cluster computes, and the client writes."""
    target, values = own(*args, **kwargs)
    return target, values.compute() if hasattr(values, "__dask_graph__") and computes_on_cluster() else values


def _compute_scipy_dataset(to_netcdf: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """The same for releases that choose and refuse the engine inside of `to_netcdf`, before they open the file."""
    try:
        return to_netcdf(*args, **kwargs)
    except NotImplementedError as error:
        call = _bind(to_netcdf, args, kwargs)
        if not ("scipy backend" in str(error) and call.arguments["compute"] and computes_on_cluster()):
            raise
    call.arguments["dataset"] = call.arguments["dataset"].compute()
    return to_netcdf(*call.args, **call.kwargs)
