"""Runs a call of a known reader or writer while other tasks compute."""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import sys
from collections.abc import Callable
from typing import Final

from starling._dask_compat import gdal_cache, hdf5_waits, remote_netcdf
from starling._dask_compat.remote_access import GDAL, RemoteAccess
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._worker.store_waits import limits, requests, throttling, waiting

_GDAL_LOGGERS: Final = ("_env", "_err")


def call_without_slot(call: Callable[[], object], access: RemoteAccess) -> object:
    if access.source is GDAL:
        _prepare_gdal()
        call = functools.partial(_read_raster, call, access.path)
    is_zarr = class_name(access.source).startswith(("zarr.", "icechunk."))
    are_requests_seen = is_zarr or (repeat_for(access.source) is Repeat.REQUEST and not access.writes)
    # The context of a request may end on fsspec's thread, which must not be the one that closes the file.
    with waiting.waiting_for_store(access._replace(netcdf_manager=None)), contextlib.ExitStack() as stack:
        if access.netcdf_manager is not None:
            remote_netcdf.load_head(access.netcdf_manager)
            stack.enter_context(hdf5_waits.without_collections())
        if are_requests_seen:
            result = call()
        elif access.writes:
            result = requests.write_as_request(call, access)
        else:
            result = requests.read_as_request(call, access.source, access.path)
    task = waiting.current_task()
    if task is not None:
        task.block_bytes = max(task.block_bytes, requests.size_of(result))
    return result


def _read_raster(read: Callable[[], object], path: object) -> object:
    try:
        return read()
    except OSError:
        # Otherwise a retry would send no request.
        gdal_cache.forget_host(path)
        raise


@functools.cache
def _prepare_gdal() -> None:
    """By default GDAL fails at the first refusal, and then takes the file for missing."""
    environment = sys.modules.get("rasterio.env")
    if environment is not None and environment.get_gdal_config("GDAL_HTTP_MAX_RETRY") is None:
        for name, value in limits.GDAL_RETRIES.items():
            os.environ.setdefault(name, value)
    for name in _GDAL_LOGGERS:
        logging.getLogger(f"rasterio.{name}").addFilter(_notice_gdal_retry)


def _notice_gdal_retry(record: logging.LogRecord) -> bool:
    if requests.is_known_request() and throttling.is_refusal(record.getMessage()):
        requests.note_refusal(None)
    return True
