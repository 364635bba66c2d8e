"""The limits that the user has set, which hold for all requests of a process and for their copies."""

from __future__ import annotations

import json
import os
import sys
from typing import Final

from starling import lock
from starling._dask_compat import private_members
from starling._dask_compat.remote_access import GDAL
from starling._dask_compat.sources import class_name, with_inner_sources
from starling._protocol import task_keys

REQUESTS_MAX: Final = 64
"""The requests of known readers and writers that a process has in flight, unless the user allows fewer."""


def concurrency_limit(source: object) -> int:
    """The number of requests to a file system or a Zarr store that may be in flight. A pool of connections needs no
    entry here, since a copy takes its turn there."""
    limits = [sys.maxsize]
    if class_name(source).startswith(("zarr.", "icechunk.")):
        config = sys.modules["zarr"].config
        concurrency = config.get("async.concurrency", None)
        # The default is meant for a single read.
        if concurrency != config.defaults[0]["async"]["concurrency"]:
            limits.append(concurrency)
    for layer in with_inner_sources(source):
        options = getattr(layer, "storage_options", None)
        if options is None:
            continue
        settings = sys.modules["fsspec.config"].conf
        limits += [options.get("batch_size"), options.get("max_concurrency")]
        limits += [settings.get("gather_batch_size"), settings.get("nofiles_gather_batch_size")]
    return min(limit for limit in limits if isinstance(limit, int) and limit > 0)


def has_own_retries(source: object) -> bool:
    """True if the user has told the library how often to try, or may have. Starling then adds no attempts."""
    if source is GDAL or class_name(source) in ("zarr.ObjectStore", "icechunk.IcechunkStore"):
        return True
    for layer in with_inner_sources(source):
        options = getattr(layer, "storage_options", {})
        if "retries" in (options.get("config_kwargs") or {}) or "get_client" in options:
            return True
    return "AWS_MAX_ATTEMPTS" in os.environ


def tasks_allow_copies() -> bool:
    """A request runs on the thread of its library's event loop, so any task of this process may have sent it."""
    # A lock, a semaphore or a resource often stands for the connections that a server accepts.
    if lock._is_any_held() or private_members.is_any_dask_lock_held():
        return False
    for call, *_ in task_keys.calls_by_thread.copy().values():
        is_speculative = task_keys.speculation_of(call)
        _, options = task_keys.key_and_options(call)
        has_resources = bool(options) and "resources" in json.loads(options)
        if is_speculative is False or (has_resources and not is_speculative):
            return False
    return True
