"""Dask's settings `starling.native` and `starling.native-min-size`."""

from __future__ import annotations

import enum
import functools
from typing import Final, NamedTuple

import dask
from dask.utils import parse_bytes

from starling._dask_compat.releases import format_version, name_release, version_of

OLDEST_VERSIONS: Final = {"dask": (2025, 4), "pandas": (2, 2)}
"""There is no upper bound: `self_checks` verifies each expression class against the installed release."""
_SIZE_MIN_DEFAULT: Final = "8 MiB"


class Mode(enum.Enum):
    OFF = "off"
    ON = "on"
    REQUIRE = "require"
    COMPARE = "compare"


class Settings(NamedTuple):
    mode: Mode
    nbytes_min: int


def find_outdated_package() -> str | None:
    """Advice if Dask or pandas is too old for the engine."""
    for name, oldest in OLDEST_VERSIONS.items():
        if version_of(name) < oldest:
            return f"the engine needs {name} {format_version(oldest)} or later: upgrade {name_release(name)}"
    return None


@functools.cache
def engine_status() -> str | None:
    """Why the engine cannot run data frames with the installed packages, and what to do about it. None if it can."""
    if advice := find_outdated_package():
        return advice
    from starling._dask_compat.expressions import missing_essential

    if path := missing_essential():
        return f"{name_release('dask')} has no {path}: install a later Starling or an earlier Dask"
    return None


def read_settings() -> Settings:
    """Reads the settings, regardless of :func:`engine_status`. Raises `ValueError` for an invalid value."""
    setting = dask.config.get("starling.native", None)
    setting = True if setting is None else setting
    try:
        # YAML reads a bare `on` or `off` as a boolean.
        mode = Mode(("on" if setting else "off") if isinstance(setting, bool) else setting)
    except ValueError:
        raise ValueError(f"the setting starling.native is {setting!r}: use off, on, require or compare") from None
    size = dask.config.get("starling.native-min-size", _SIZE_MIN_DEFAULT if mode is Mode.ON else 0)
    try:
        return Settings(mode, parse_bytes(size))
    except (ValueError, AttributeError, UnboundLocalError):
        raise ValueError(f"the setting starling.native-min-size is {size!r}: use a size such as '8 MiB'") from None
