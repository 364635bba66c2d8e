"""Lets the writers that remove, create or read their target before they have a graph wait for stale writes first.

Otherwise a file that a stale call creates would become part of the new data set, or that call would write into it.
`to_parquet(overwrite=True)` also becomes a staged write here.
"""

from __future__ import annotations

import inspect
import threading
import uuid
from collections.abc import Callable
from typing import Any, Final

from starling._core import journal_hooks, open_clients, task_context
from starling._dask_compat import patching, releases

STAGING_PATCHES: Final = ("parquet_task", "parquet_barrier")
"""The patches that give a staged write its commit."""
has_staged_write: Final = threading.Event()
"""Once this is set, those patches stay active, since a lazy write may be computed after its client has closed."""


def _wait_for_stale() -> None:
    # With `processes=False`, a task sees the program's clients, and may itself be one of their stale calls.
    if task_context.current_slot() is None:
        for client in open_clients.all_open():
            client._session.writes.wait_for_stale()


def _call_after_stale(function: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
    _wait_for_stale()
    return function(*args, **kwargs)


def _to_parquet(to_parquet: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
    call = patching.bind_call(to_parquet, args, kwargs)
    if call.arguments["overwrite"] or call.arguments["append"]:
        _wait_for_stale()
    # A journal stages its overwrites itself.
    has_journal = journal_hooks.of_program() is not journal_hooks.NO_JOURNAL
    if call.arguments["overwrite"] and not call.arguments["append"] and not has_journal and has_staging_patches():
        return _overwrite_by_staging(to_parquet, call)
    result = to_parquet(*args, **kwargs)
    if has_staged_write.is_set() and not call.arguments["compute"]:
        from starling._dask_compat import staged_overwrites

        staged_overwrites.keep_folder(result)
    return result


def has_staging_patches() -> bool:
    return not releases.why_unsupported() and not any(map(patching.find_problem, STAGING_PATCHES))


def _overwrite_by_staging(to_parquet: Callable[..., Any], call: inspect.BoundArguments) -> object:
    from starling._dask_compat import staged_overwrites
    from starling._dask_compat.staged_names import FOLDER_PREFIX

    plain = inspect.BoundArguments(call.signature, call.arguments.copy())
    plain.arguments.update(overwrite=False, compute=False)
    lazy_write = to_parquet(*plain.args, **plain.kwargs)
    if not staged_overwrites.can_stage(lazy_write):
        return to_parquet(*call.args, **call.kwargs)
    lazy_write = staged_overwrites.stage(lazy_write, FOLDER_PREFIX + uuid.uuid4().hex)
    has_staged_write.set()
    if not call.arguments["compute"]:
        return lazy_write
    files, staging = lazy_write.expr.operand("fs"), lazy_write.expr.operand("path")
    try:
        return lazy_write.compute(**(call.arguments["compute_kwargs"] or {}))
    except Exception:
        # The other partitions may still be writing.
        _wait_for_stale()
        staged_overwrites.discard(files, staging)
        raise
    finally:
        files.invalidate_cache()


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "parquet_overwrite": _to_parquet,
    "zarr_overwrite": _call_after_stale,
    "xarray_zarr_overwrite": _call_after_stale,
    "xarray_netcdf_overwrite": _call_after_stale,
}
