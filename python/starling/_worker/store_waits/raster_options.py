"""Confines the options of a task's `rasterio.Env` to that task.

rasterio sets GDAL's options for the whole process on the main thread, and for the calling thread on any other. The
user's functions run on the main thread, while GDAL reads for other tasks. So an `Env` there is told that it is on
another thread. One that is still open when its task ends, as after a plugin's `setup`, then applies to the process.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import threading
import types
from collections.abc import Callable, Iterator
from typing import Any, Final

from starling._core import task_context
from starling._dask_compat import import_hooks, patching, private_members
from starling._protocol import main_thread

_PROBE_OPTION: Final = "STARLING_PROBE"
_FUNCTION_PATCHES: Final = ("raster_enter", "raster_exit", "raster_define", "raster_set", "raster_delete")

left_open: Final[dict[int, dict[str, object]]] = {}
"""The options of the main thread's `Env`, under the thread of the task that has last changed them, until that ends."""
_published: Final[dict[str, tuple[object, object]]] = {}
"""The options that :func:`publish` has set for the process, each with its value and the earlier one."""
_is_installed = False


class _Threading(threading.local):
    """Takes the place of the module `threading` in `rasterio._env`."""

    apparent_thread: object = None
    was_asked = False

    def current_thread(self) -> object:
        self.was_asked = True
        return self.apparent_thread or threading.current_thread()

    def __getattr__(self, name: str) -> Any:
        return getattr(threading, name)


_threading: Final = _Threading()
_OTHER_THREAD: Final = object()


def install() -> None:
    import_hooks.after_import("rasterio", _wrap_environment)


def are_confined() -> bool:
    """False with a release of rasterio that works differently. Its reads must then keep their turn."""
    return _is_installed


def publish(task_thread: int) -> None:
    """Called at the end of each task that may be in `left_open`."""
    options = left_open.pop(task_thread, None)
    if options is None or not (options or _published):
        return
    library = sys.modules["rasterio._env"]
    with _appearing_as(threading.main_thread()):
        for name in _published.keys() - options.keys():
            _, earlier = _published.pop(name)
            if earlier is None:
                library.del_gdal_config(name)
            else:
                library.set_gdal_config(name, earlier, normalize=False)
        for name, value in options.items():
            if name in _published and _published[name][0] == value:
                continue
            earlier = _published[name][1] if name in _published else _read_for_process(name)
            library.set_gdal_config(name, value)
            _published[name] = value, earlier


def _read_for_process(name: str) -> object:
    """Only a new thread is sure to have no options of its own."""
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(1) as executor:
        return executor.submit(sys.modules["rasterio._env"].get_gdal_config, name, normalize=False).result()


@functools.cache
def _wrap_environment(_package: types.ModuleType) -> None:
    global _is_installed
    if not patching.can_apply(("raster_threads", *_FUNCTION_PATCHES)):
        return
    patching.replace("raster_threads", lambda _: _threading)
    # Only a call shows whether the native code uses that name.
    sys.modules["rasterio._env"].del_gdal_config(_PROBE_OPTION)
    if not _threading.was_asked:
        patching.skip("raster_threads", "no longer uses rasterio._env.threading")
        return
    patching.attach_all(dict.fromkeys(_FUNCTION_PATCHES, _change_options))
    _is_installed = True


def _change_options(original: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    thread = main_thread.task_thread()
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or task_context.is_forked or thread not in task_context.functions_by_thread:
        return original(*args, **kwargs)
    try:
        with _appearing_as(_OTHER_THREAD):
            return original(*args, **kwargs)
    finally:
        environment = private_members.open_rasterio_environment()
        left_open.clear()
        left_open[thread] = {} if environment is None else dict(environment.options)


@contextlib.contextmanager
def _appearing_as(thread: object) -> Iterator[None]:
    earlier = _threading.apparent_thread
    _threading.apparent_thread = thread
    try:
        yield
    finally:
        _threading.apparent_thread = earlier
