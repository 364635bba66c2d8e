"""Dask's settings `starling.native` and `starling.native-min-size`."""

from __future__ import annotations

import enum
import functools
import re
from typing import Final, NamedTuple

import dask
import pandas as pd
from dask.utils import parse_bytes

OLDEST_VERSIONS: Final = {"dask": (2025, 4), "pandas": (2, 2)}
"""There is no upper bound: `self_checks` decides for each expression whether it is the one that the rules know."""
_SIZE_MIN_DEFAULT: Final = "8 MiB"


class Mode(enum.Enum):
    OFF = "off"
    ON = "on"
    REQUIRE = "require"
    COMPARE = "compare"


class Settings(NamedTuple):
    mode: Mode
    nbytes_min: int


@functools.cache
def engine_status() -> str | None:
    """Why the engine cannot run data frames with the installed packages, and what to do about it. None if it can."""
    for package in (dask, pd):
        name, oldest = package.__name__, OLDEST_VERSIONS[package.__name__]
        # A build without a tag has the version 0.
        if (1,) < tuple(map(int, re.findall(r"\d+", package.__version__)[:2])) < oldest:
            return f"the engine needs {name} {oldest[0]}.{oldest[1]} or later: upgrade {name} {package.__version__}"
    from starling._dask_compat.expressions import missing_essential

    if path := missing_essential():
        return f"dask {dask.__version__} has no {path}: upgrade Starling, or install an earlier dask"
    return None


def tasks_are_adjusted() -> bool:
    """True if the wrappers of Dask's expressions and the fixed seed apply, whatever `starling.native` is.

    Each wrapper also checks its own target, and calls the original method if that has changed.
    """
    return engine_status() is None


def untested_package() -> str | None:
    return engine_status()


def read_settings() -> Settings:
    """Raises `ValueError` for a wrong value."""
    given = dask.config.get("starling.native", None)
    given = untested_package() is None if given is None else given
    try:
        # YAML reads a bare `on` or `off` as a boolean.
        mode = Mode(("on" if given else "off") if isinstance(given, bool) else given)
    except ValueError:
        raise ValueError(f"the setting starling.native is {given!r}: use off, on, require or compare") from None
    size = dask.config.get("starling.native-min-size", _SIZE_MIN_DEFAULT if mode is Mode.ON else 0)
    try:
        return Settings(mode, parse_bytes(size))
    except (ValueError, AttributeError, UnboundLocalError):
        raise ValueError(f"the setting starling.native-min-size is {size!r}: use a size such as '8 MiB'") from None
