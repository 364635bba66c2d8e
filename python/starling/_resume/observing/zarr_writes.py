"""Notices on a worker that a task's own code writes to a Zarr array whose files cannot be observed.

The program may have deleted the store since, so the task must run in each run.
"""

from __future__ import annotations

import functools
import threading
import types
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat import import_hooks

REASON: Final = "a task writes to a remote Zarr array itself, which cannot be verified: to_zarr and store can be"
_OBSERVED_STORES: Final = ("LocalStore", "DirectoryStore")
_SELECTIONS: Final = ("basic", "orthogonal", "coordinate", "mask", "block")

writing_threads: Final[set[int]] = set()
"""The threads that have written since their task began."""


def observe() -> None:
    import_hooks.after_import("zarr", _wrap_setters)


@functools.cache
def _wrap_setters(zarr: types.ModuleType) -> None:
    for name in (f"set_{kind}_selection" for kind in _SELECTIONS):
        if hasattr(array := getattr(zarr, "Array", None), name):
            setattr(array, name, _observed(getattr(array, name)))


def _observed(setter: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(setter)
    def set_selection(array: Any, *args: Any, **kwargs: Any) -> Any:
        if type(array.store).__name__ not in _OBSERVED_STORES:
            writing_threads.add(threading.get_ident())
        return setter(array, *args, **kwargs)

    return set_selection
