"""Observes which files a task of `to_parquet(partition_on=...)` writes. Dask does not return their names."""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from starling._dask_compat import patching
from starling._protocol import main_thread

observed_writes: Final[ContextVar[list[list[str]] | None]] = ContextVar("observed_writes", default=None)
"""If set, each partitioned write appends the list of the files that it opens."""
main_thread.task_variables.append(observed_writes)


@functools.cache
def install() -> None:
    patching.attach("partitioned_write", _write_partitioned)


def _write_partitioned(write: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if (writes := observed_writes.get()) is None or len(args) < 6:
        return write(*args, **kwargs)
    writes.append([])
    return write(*args[:5], _ObservedFileSystem(args[5], writes[-1]), *args[6:], **kwargs)


class _ObservedFileSystem:
    def __init__(self, fs: Any, opened_paths: list[str]) -> None:
        self._fs, self._opened_paths = fs, opened_paths

    def open(self, path: str, *args: Any, **kwargs: Any) -> Any:
        self._opened_paths.append(path)
        return self._fs.open(path, *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fs, name)
