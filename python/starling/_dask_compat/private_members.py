"""Private members of other packages that are used without importing those packages."""

from __future__ import annotations

import atexit
import sys
from typing import Any, Final

INHERITED_CONFIG_VARIABLE: Final = "DASK_INTERNAL_INHERIT_CONFIG"
"""The environment variable from which a new process takes Dask's settings."""


def task_ref_class(default: type) -> Any:
    """Dask's class of references to tasks, or `default` if Dask is not imported."""
    return getattr(sys.modules.get("dask._task_spec"), "TaskRef", default)


def frame_class() -> Any:
    """The base of dask.dataframe's collections. Before their import an empty tuple, of which nothing is an instance."""
    return getattr(sys.modules.get("dask.dataframe.dask_expr._collection"), "FrameBase", ())


def numpy_c_api() -> object:
    """The capsule with NumPy's C API. Raises `KeyError` or `AttributeError` if the imported NumPy has none."""
    modules = sys.modules
    return (modules.get("numpy._core._multiarray_umath") or modules["numpy.core._multiarray_umath"])._ARRAY_API


def running_asyncio_loop() -> object:
    """The event loop that runs on this thread, or `None`."""
    import asyncio

    return asyncio._get_running_loop()


def run_exit_handlers() -> None:
    """Runs and removes the handlers of `atexit`."""
    atexit._run_exitfuncs()
