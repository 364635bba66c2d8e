"""`to_datetime` for strings that all have the same width, with NumPy. pandas matches a regular expression per string.

It checks every byte and every range. If a single string is irregular, it declines, and pandas parses them all.
"""

from __future__ import annotations

import locale
import re
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa

from starling._protocol.portable_functions import PortableFunction

_ROWS_MIN: Final = 1000
"""pandas is as fast for fewer."""
_ISO_FACTOR: Final = 16
"""pandas has a faster parser for ISO 8601, so formats that begin with the year need that many times the rows."""
_SAMPLE_ROWS: Final = 8
_NUMBERS: Final = {
    # These years fit into nanoseconds.
    "%Y": (4, 1678, 2261),
    "%y": (2, 0, 99),
    "%m": (2, 1, 12),
    "%d": (2, 1, 31),
    "%H": (2, 0, 23),
    "%I": (2, 1, 12),
    "%M": (2, 0, 59),
    "%S": (2, 0, 59),
}
"""The digits, the minimum and the maximum."""
_NAMES: Final = {"%b": "jan feb mar apr may jun jul aug sep oct nov dec", "%p": "am pm"}
_SEPARATORS: Final = " ,-./:T_"
_KNOWN_DIRECTIVES: Final = "(%H)?(%M)?(%S)?(%Y%b%d|%Y%d%m|%b%d%y|%d%m%y)(%z)?"
"""Matches the sorted directives of a format with a whole date and no field twice. `%I` with `%p` counts as `%H`."""


@PortableFunction
def parse_times(strings: Any, **options: Any) -> pd.Series | None:
    """The result of `pandas.to_datetime`, or None."""
    if type(strings) is not pd.Series or type(strings.dtype) is not pd.StringDtype or strings.attrs:
        return None
    if not _has_known_options(options):
        return None
    if len(strings) < _ROWS_MIN * (_ISO_FACTOR if options["format"].startswith("%Y") else 1):
        return None
    try:
        array = pa.array(strings.array)
    except UnicodeEncodeError:
        # A string of Python may have a lone surrogate, which Arrow cannot store.
        return None
    rows = np.flatnonzero(array.is_valid())
    if (text := _byte_columns(array.drop_null())) is None:
        return None
    if (fields := _read_fields(text, re.findall("%?.", options["format"]))) is None:
        return None
    has_one_zone = options.get("utc") or np.ptp(fields.get("%z", 0)) == 0
    if not has_one_zone or (seconds := _seconds_since_epoch(fields)) is None:
        return None

    # The unit and the time zone depend on the release of pandas.
    sample = rows[:: len(rows) // _SAMPLE_ROWS + 1]
    expected = pd.to_datetime(strings.take(sample), **options).array
    values = np.full(len(strings), "NaT", f"M8[{expected.unit}]")
    values[rows] = seconds.view("M8[s]")
    times = pd.array(values)
    if expected.tz is not None:
        times = times.tz_localize("UTC").tz_convert(expected.tz)
    return pd.Series(times, strings.index, name=strings.name) if times[sample].equals(expected) else None


@PortableFunction
def _has_known_options(options: dict[str, Any]) -> bool:
    pattern = options.get("format")
    if type(pattern) is not str or not options.keys() <= {"format", "utc", "errors"}:
        return False
    tokens = re.findall("%?.", pattern, re.DOTALL)
    directives = sorted(token for token in tokens if token not in _SEPARATORS)
    if "%I" in directives and "%p" in directives:
        directives.remove("%I")
        directives.remove("%p")
        directives.insert(0, "%H")
    return (
        re.fullmatch(_KNOWN_DIRECTIVES, "".join(directives)) is not None
        # pandas would take digits after an offset for its seconds.
        and "%z" not in tokens[:-1]
        and options.get("errors", "raise") in ("raise", "coerce")
        and (_NAMES.keys().isdisjoint(tokens) or locale.setlocale(locale.LC_TIME) == "C")
    )


@PortableFunction
def _byte_columns(strings: pa.Array | pa.ChunkedArray) -> np.ndarray | None:
    """Row `i` has byte `i` of each string. None unless there are strings, and all have the same length."""
    if not len(strings):
        return None
    strings = strings.cast(pa.large_string())
    if isinstance(strings, pa.ChunkedArray):
        strings = strings.combine_chunks()
    _, offset_buffer, data = strings.buffers()
    offsets = np.frombuffer(offset_buffer, np.int64, len(strings) + 1, 8 * strings.offset)
    widths = np.diff(offsets)
    if not widths[0] or (widths != widths[0]).any():
        return None
    columns: np.ndarray = np.frombuffer(data, np.uint8)[offsets[0] : offsets[-1]].reshape(len(strings), -1).T.copy()
    return columns


@PortableFunction
def _read_fields(text: np.ndarray, tokens: list[str]) -> dict[str, Any] | None:
    """The values of each directive. Names count from 0, and offsets are in seconds."""
    fields: dict[str, Any] = {}
    values: np.ndarray | int | None
    for token in tokens:
        if token in _NUMBERS:
            width, low, high = _NUMBERS[token]
            values = _read_number(text[:width], low, high)
        elif token in _NAMES:
            names = _NAMES[token].split()
            width = len(names[0])
            values = _read_name(text[:width], names)
        elif token == "%z":
            width, values = len(text), _read_offset(text)
        else:
            width, values = 1, 0 if (text[:1] == ord(token)).all() else None
        if values is None or len(text) < width:
            return None
        fields[token], text = values, text[width:]
    return None if len(text) else fields


@PortableFunction
def _read_number(text: np.ndarray, low: int, high: int) -> np.ndarray | None:
    # A byte below "0" wraps around.
    digits = text - np.uint8(ord("0"))
    values = np.zeros(text.shape[1], np.int32)
    for digit in digits:
        values = values * 10 + digit
    return values if (digits <= 9).all() and low <= values.min() and values.max() <= high else None


@PortableFunction
def _read_name(text: np.ndarray, names: list[str]) -> np.ndarray | None:
    codes = np.zeros(text.shape[1], np.int32)
    # This bit makes a letter lower case, and turns no other byte into a letter.
    for letter in text | np.uint8(0x20):
        codes = codes * 256 + letter
    positions = np.full(len(codes), -1, np.int32)
    for position, name in enumerate(names):
        positions[codes == int.from_bytes(name.encode(), "big")] = position
    return positions if positions.min() >= 0 else None


@PortableFunction
def _read_offset(text: np.ndarray) -> np.ndarray | None:
    """For `+0130` or `+01:30`."""
    if len(text) != 5 and not (len(text) == 6 and (text[3] == ord(":")).all()):
        return None
    hours, minutes, is_west = _read_number(text[1:3], 0, 23), _read_number(text[-2:], 0, 59), text[0] == ord("-")
    if hours is None or minutes is None or not (is_west | (text[0] == ord("+"))).all():
        return None
    seconds: np.ndarray = np.where(is_west, -60, 60) * (60 * hours + minutes)
    return seconds


@PortableFunction
def _seconds_since_epoch(fields: dict[str, Any]) -> np.ndarray | None:
    """None if a day is beyond the end of its month."""
    year = fields["%Y"] if "%Y" in fields else fields["%y"] + np.where(fields["%y"] <= 68, 2000, 1900)
    months = 12 * (year - 1970) + (fields["%b"] if "%b" in fields else fields["%m"] - 1)
    first = months.min()
    month_starts = np.arange(first, months.max() + 2, dtype=np.int64).view("M8[M]").astype("M8[D]").view(np.int64)
    days = month_starts[months - first] + (fields["%d"] - 1)
    if (days >= month_starts[months - first + 1]).any():
        return None
    hour = fields["%I"] % 12 + 12 * fields["%p"] if "%I" in fields else fields.get("%H", 0)
    seconds: np.ndarray = 86400 * days + (3600 * hour + 60 * fields.get("%M", 0) + fields.get("%S", 0))
    return seconds - fields["%z"] if "%z" in fields else seconds
