"""Dask's settings `starling.native` and `starling.native-min-size`, which frames and arrays share."""

from __future__ import annotations

import enum
import functools
from typing import Final, NamedTuple

import dask
from dask.utils import parse_bytes

_SIZE_MIN_DEFAULT: Final = "8 MiB"


class Mode(enum.Enum):
    OFF = "off"
    ON = "on"
    REQUIRE = "require"
    COMPARE = "compare"


class NativeSettings(NamedTuple):
    mode: Mode
    nbytes_min: int


_parse_text: Final = functools.lru_cache(8)(parse_bytes)
"""Each computation reads the setting several times."""


def read_settings() -> NativeSettings:
    """Raises `ValueError` for an invalid value."""
    setting = dask.config.get("starling.native", None)
    setting = True if setting is None else setting
    try:
        # YAML reads a bare `on` or `off` as a boolean.
        mode = Mode(("on" if setting else "off") if isinstance(setting, bool) else setting)
    except ValueError:
        raise ValueError(f"the setting starling.native is {setting!r}: use off, on, require or compare") from None
    size = dask.config.get("starling.native-min-size", _SIZE_MIN_DEFAULT if mode is Mode.ON else 0)
    try:
        return NativeSettings(mode, _parse_text(size) if isinstance(size, str) else parse_bytes(size))
    except (ValueError, AttributeError, UnboundLocalError):
        raise ValueError(f"the setting starling.native-min-size is {size!r}: use a size such as '8 MiB'") from None
