"""The limits on concurrency that the user has set, which a copy of a request must not exceed."""

from __future__ import annotations

import json
import sys

from starling import lock
from starling._dask_compat import private_members
from starling._dask_compat.sources import class_name, with_inner_sources
from starling._protocol import task_keys


def concurrency_limit(source: object) -> int:
    """The number of requests to a file system or a Zarr store that may be in flight. A pool of connections needs no
    entry here, since a copy takes its turn there."""
    limits = [sys.maxsize]
    if class_name(source).startswith(("zarr.", "icechunk.")):
        limits.append(sys.modules["zarr"].config.get("async.concurrency", None))
    for layer in with_inner_sources(source):
        options = getattr(layer, "storage_options", None)
        if options is None:
            continue
        settings = sys.modules["fsspec.config"].conf
        limits += [options.get("batch_size"), options.get("max_concurrency")]
        limits += [settings.get("gather_batch_size"), settings.get("nofiles_gather_batch_size")]
    return min(limit for limit in limits if isinstance(limit, int) and limit > 0)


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
