"""Runs a call of a known reader or writer while other tasks compute."""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import sys
import time
from collections.abc import Callable
from typing import Final

from starling._core import task_context
from starling._dask_compat import hdf5_waits, remote_netcdf
from starling._dask_compat.remote_access import GDAL, RemoteAccess
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._worker.store_waits import throttling, waiting
from starling._worker.store_waits.throttling import throttle
from starling._worker.store_waits.traffic import traffic

_GDAL_RETRIES: Final = {"GDAL_HTTP_MAX_RETRY": "6", "GDAL_HTTP_RETRY_DELAY": "0.15"}
_GDAL_LOGGERS: Final = ("_env", "_err")


def call_without_slot(call: Callable[[], object], access: RemoteAccess) -> object:
    if access.source is GDAL:
        _prepare_gdal()
    is_zarr = class_name(access.source).startswith(("zarr.", "icechunk."))
    are_requests_seen = is_zarr or (repeat_for(access.source) is Repeat.REQUEST and not access.writes)
    # The context of a request may end on fsspec's thread, which must not be the one that closes the file.
    with waiting.waiting_for_store(access._replace(netcdf_manager=None)), contextlib.ExitStack() as stack:
        if access.netcdf_manager is not None:
            remote_netcdf.load_head(access.netcdf_manager)
            stack.enter_context(hdf5_waits.without_collections())
        result = call() if are_requests_seen else _call_as_request(call, access)
    task = waiting.current_task()
    if task is not None:
        task.block_bytes = max(task.block_bytes, _size_of(result))
    return result


def _call_as_request(call: Callable[[], object], access: RemoteAccess) -> object:
    """Where Starling does not see the requests, the call counts as one, with the size of its data in memory."""
    delays = throttling.retry_delays(access.source)
    while True:
        with traffic.request():
            try:
                result = call()
            except Exception as error:
                if not throttling.is_refusal(error):
                    raise
                throttle.note_refusal()
                delay = None if access.writes else next(delays, None)
                if delay is None:
                    raise
            else:
                traffic.add(_size_of(result), access.block_bytes if access.writes else 0)
                return result
        time.sleep(delay)


def _size_of(result: object) -> int:
    if isinstance(result, bytes):
        return len(result)
    return getattr(result, "nbytes", 0) if class_name(result).startswith(("numpy.", "pyarrow.")) else 0


@functools.cache
def _prepare_gdal() -> None:
    """By default GDAL fails at the first refusal, and then takes the file for missing."""
    environment = sys.modules.get("rasterio.env")
    if environment is not None and environment.get_gdal_config("GDAL_HTTP_MAX_RETRY") is None:
        for name, value in _GDAL_RETRIES.items():
            os.environ.setdefault(name, value)
    for name in _GDAL_LOGGERS:
        logging.getLogger(f"rasterio.{name}").addFilter(_notice_gdal_retry)


def _notice_gdal_retry(record: logging.LogRecord) -> bool:
    if task_context.requesting_thread.get() is not None and throttling.is_refusal(record.getMessage()):
        throttle.note_refusal()
    return True
