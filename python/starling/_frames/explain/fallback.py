"""Warns the user when Python tasks run a computation that the engine would otherwise have run."""

from __future__ import annotations

import sys
import threading
import types
import warnings
from collections.abc import Iterable
from typing import Final

import dask
import pandas as pd

from starling.errors import NativeWarning

_HOW_TO_SILENCE: Final = "To silence this warning, filter starling.NativeWarning, or set Dask's starling.native to off."
_LIBRARY_PACKAGES: Final = ("starling", "dask", "contextlib")
"""The packages whose stack frames lie between the user's call and a warning."""
_warned: Final[set[str]] = set()
"""The causes already reported by this process. They do not depend on data, so the set stays small."""
_lock: Final = threading.Lock()


def has_warned(cause: str) -> bool:
    return cause in _warned


def warn_unavailable(reason: str) -> None:
    """Warns, once per reason, that the engine cannot be used at all."""
    if _mark_reported([reason]):
        _warn(f"DataFrames run as Python tasks, which is often slower than the SQL engine, because {reason}.")


def warn_changed(upstream_changes: Iterable[str]) -> None:
    """Warns, once per change, that a change in Dask or pandas keeps some steps off the engine."""
    if new_changes := _mark_reported(sorted(upstream_changes)):
        _warn(
            f"Some DataFrame steps run as Python tasks and not on the SQL engine, because Starling does not know them "
            f"as they are in dask {dask.__version__} with pandas {pd.__version__}: {'; '.join(new_changes)}. "
            "starling.explain shows the steps. Upgrade Starling, or install earlier releases of those packages."
        )


def warn_failed(error: Exception) -> None:
    """Warns, once per exception type, that the engine has failed."""
    if _mark_reported([type(error).__name__]):
        _warn(
            f"The SQL engine failed, so Python tasks run the whole computation instead: {type(error).__name__}: {error}"
            "\nCommon causes are a meta that differs from the partitions, and integer overflow. "
            "The logger starling.native reports further failures at the level INFO."
        )


def _mark_reported(causes: list[str]) -> list[str]:
    """Records the causes as reported, and returns those that were not reported before."""
    with _lock:
        new_causes = [cause for cause in causes if cause not in _warned]
        _warned.update(new_causes)
    return new_causes


def _warn(message: str) -> None:
    """Issues a `NativeWarning` that points to the line of the user's call."""
    frame: types.FrameType | None = sys._getframe()
    stacklevel = 1
    while frame and _is_library_frame(frame):
        frame = frame.f_back
        stacklevel += 1
    warnings.warn(f"{message} {_HOW_TO_SILENCE}", NativeWarning, stacklevel=stacklevel)


def _is_library_frame(frame: types.FrameType) -> bool:
    module = frame.f_globals.get("__name__", "")
    package = module.partition(".")[0]
    return package in _LIBRARY_PACKAGES
