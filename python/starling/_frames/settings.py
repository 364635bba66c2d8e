"""Dask's settings `starling.native` and `starling.native-min-size`."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

import dask
import pandas as pd
from dask.utils import parse_bytes

TESTED_VERSIONS: Final = {"dask": ("2026.11",), "pandas": ("3.1",)}
"""The translation reads Dask's private classes, and imitates pandas. With other releases it is off by default."""
_SIZE_MIN_DEFAULT: Final = "8 MiB"


class Mode(enum.Enum):
    OFF = "off"
    ON = "on"
    REQUIRE = "require"
    COMPARE = "compare"


class Settings(NamedTuple):
    mode: Mode
    nbytes_min: int


def untested_package() -> str | None:
    """Its name and version."""
    for package in (dask, pd):
        if ".".join(package.__version__.split(".")[:2]) not in TESTED_VERSIONS[package.__name__]:
            return f"{package.__name__} {package.__version__}"
    return None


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
