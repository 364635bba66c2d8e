"""Observes the writes of fsspec and Zarr, which may go to an object store or through native code."""

from __future__ import annotations

import contextvars
import functools
import types
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from starling._dask_compat import patching, private_members
from starling._protocol import main_thread
from starling._resume.dask_io.location import Location
from starling._resume.observing.observer import observing, running


class Listener(Protocol):
    def before_open(self, file: Location) -> None:
        """fsspec is about to open a file for writing."""

    def before_upload(self, file: Location) -> None:
        """Zarr is about to write an object."""

    def after_upload(self, file: Location) -> None:
        """Zarr has written an object."""


task_thread: Final = contextvars.ContextVar("task_thread", default=0)
"""The key of the current task in `observer.running`. Zarr's event loop inherits the variable from the task's thread."""
main_thread.task_variables.append(task_thread)
clients: Final[list[Listener]] = []
"""The listeners for the writes that belong to no task."""


@functools.cache
def install() -> None:
    patching.replace("fsspec_open", _observed_open)
    patching.replace("zarr_upload", _observed_upload)


def _listeners() -> list[Listener]:
    task = running.get(task_thread.get())
    return list(clients) if task is None else [task.recorder()]


def _observed_open(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def open_file(fs: Any, path: Any, mode: str = "rb", *args: Any, **kwargs: Any) -> Any:
        if "r" not in mode:
            observing(_report_open, fs, path, mode)
        return original(fs, path, mode, *args, **kwargs)

    return open_file


def _report_open(_frame: types.FrameType, fs: Any, path: Any, mode: str) -> None:
    file = Location.of(private_members.path_in_file_system(fs, path), fs)
    if "/.starling-" in file.path:
        # This is a manifest, in which a task of `to_parquet` lists its files.
        return
    if "x" in mode and file.stamp() is not None:
        # The call will fail, and leave the file as it is.
        return
    for listener in _listeners():
        listener.before_open(file)


def _observed_upload(original: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    import asyncio

    @functools.wraps(original)
    async def set_object(store: Any, key: str, *args: Any, **kwargs: Any) -> None:
        # Listeners wait for the store, which must not block the event loop.
        if _listeners():
            await asyncio.to_thread(observing, _report_upload, store, key, False)
        await original(store, key, *args, **kwargs)
        if _listeners():
            await asyncio.to_thread(observing, _report_upload, store, key, True)

    return set_object


def _report_upload(_frame: types.FrameType, store: Any, key: str, has_ended: bool) -> None:
    file = Location.of(store.path, store.fs).join(key)
    for listener in _listeners():
        if has_ended:
            listener.after_upload(file)
        else:
            listener.before_upload(file)
