"""Patches the writers of Dask and xarray that delete or append, so that a resumed job can repeat them.

Without a journal, the wrappers only call the writers.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat import partitioned_writes, patching
from starling._dask_hooks.scheduler import find_resumable_client

_WRAPPERS: Final = {
    "array_to_zarr": "zarr_writer.write_array",
    "xarray_to_zarr": "zarr_writer.write_dataset",
    "xarray_api_to_zarr": "zarr_writer.write_dataset",
    "to_parquet": "parquet_writer.write_parquet",
    "to_csv": "appenders.write_csv",
    "to_hdf": "appenders.write_hdf",
    "to_sql": "appenders.write_sql",
}
"""Each patch, with its wrapper in `_resume/dask_io/`."""


def update(scheduler: object, has_clients: bool) -> None:
    """Listens to the open clients."""
    if has_clients:
        _install()


@functools.cache
def _install() -> None:
    """Wraps the functions, now or when their packages are imported."""
    patching.attach_all({key: functools.partial(_write, wrapper) for key, wrapper in _WRAPPERS.items()})
    partitioned_writes.install()


def _write(wrapper: str, write: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if (client := find_resumable_client()) is None or (job := client._active_job()) is None:
        return write(*args, **kwargs)
    from starling._resume.dask_io.writer_context import WriterContext

    module, name = wrapper.split(".")
    function = getattr(importlib.import_module(f"starling._resume.dask_io.{module}"), name)
    return WriterContext(job, client._fingerprint_collections).call(
        function, write, patching.bind_call(write, args, kwargs)
    )
