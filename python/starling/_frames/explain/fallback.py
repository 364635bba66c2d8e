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

_SILENCE: Final = "To silence this warning, filter starling.NativeWarning, or set Dask's starling.native to off."
_warned: Final[set[str]] = set()
"""The causes already reported by this process. They do not depend on data, so the set stays small."""
_lock: Final = threading.Lock()


def has_warned(cause: str) -> bool:
    return cause in _warned


def warn_unavailable(reason: str) -> None:
    if _mark_reported([reason]):
        _warn(f"Data frames run as Python tasks, which is often slower than the SQL engine, because {reason}.")


def warn_changed(upstream_changes: Iterable[str]) -> None:
    if new := _mark_reported(sorted(upstream_changes)):
        _warn(
            f"Some data frame steps run as Python tasks and not on the SQL engine, because Starling does not know them "
            f"as they are in dask {dask.__version__} with pandas {pd.__version__}: {'; '.join(new)}. "
            "starling.explain shows the steps. Upgrade Starling, or install earlier releases of those packages."
        )


def warn_failed(error: Exception) -> None:
    """Warns once per exception type."""
    if _mark_reported([type(error).__name__]):
        _warn(
            f"The SQL engine failed, so Python tasks run the whole computation instead: {type(error).__name__}: {error}"
            "\nCommon causes are a meta that differs from the partitions, and integer overflow. "
            "The logger starling.native reports further failures at the level INFO."
        )


def _mark_reported(causes: list[str]) -> list[str]:
    with _lock:
        new = [cause for cause in causes if cause not in _warned]
        _warned.update(new)
    return new


def _warn(message: str) -> None:
    """Attributes the warning to the user's call."""
    frame: types.FrameType | None = sys._getframe()
    level = 1
    while frame and frame.f_globals.get("__name__", "").partition(".")[0] in ("starling", "dask", "contextlib"):
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{message} {_SILENCE}", NativeWarning, stacklevel=level)
