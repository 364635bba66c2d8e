"""Describes a traceback as plain data, and builds a real traceback from that.

Debuggers and formatters read more than the line of a traceback's entry: they read its frame, the frame's code, and the
position of the current instruction. So each entry gets a real frame whose instructions all have that position.
"""

from __future__ import annotations

import itertools
import linecache
import os
import re
import sys
import types
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

_PACKAGE_DIRECTORY: Final = os.path.dirname(os.path.dirname(__file__)) + os.sep
"""This package's directory. Its frames are omitted from tracebacks."""
_NO_COLUMN: Final = -1
_LONG_LOCATION: Final = 0xF0
"""In a table of locations, begins the entry of one instruction that has both lines and both columns."""


class Entry(NamedTuple):
    """A call in a traceback. Errors of 0.3.0 and earlier have only the first three fields."""

    filename: str
    line: int
    name: str
    qualified_name: str = ""
    module: str = ""
    first_line: int = 0
    """Where the function begins."""
    end_line: int = 0
    column: int = _NO_COLUMN
    end_column: int = _NO_COLUMN


def entries_of(traceback: types.TracebackType | None) -> list[Entry]:
    """The calls outside this package, with the outermost first."""
    entries = []
    while traceback is not None:
        if not _is_internal(traceback.tb_frame.f_code.co_filename):
            entries.append(_entry_of(traceback))
        traceback = traceback.tb_next
    return entries


def build(entries: Sequence[Entry]) -> types.TracebackType | None:
    """A traceback whose frames have no local variables, and no reference to the caller's frames."""
    traceback = None
    for entry in reversed(entries):
        frame = _frame_at(entry)
        traceback = types.TracebackType(traceback, frame, frame.f_lasti, entry.line)
    return traceback


def is_rebuilt(frame: types.FrameType) -> bool:
    """True for a frame of :func:`build`, and false for one of the code that has raised the exception again."""
    return "__spec__" not in frame.f_globals and frame.f_code.co_code == _template.__code__.co_code


def _is_internal(filename: str) -> bool:
    # The functions in `_testing` are tasks.
    return filename.startswith(_PACKAGE_DIRECTORY) and not filename.startswith(_PACKAGE_DIRECTORY + "_testing")


def _entry_of(traceback: types.TracebackType) -> Entry:
    code = traceback.tb_frame.f_code
    module = traceback.tb_frame.f_globals.get("__name__")
    entry = Entry(
        filename=code.co_filename,
        line=max(traceback.tb_lineno or 0, 0),
        name=code.co_name,
        module=module if type(module) is str else "",
        first_line=code.co_firstlineno,
    )
    if sys.version_info >= (3, 11):
        entry = entry._replace(qualified_name=code.co_qualname)
        # An instruction has two bytes.
        positions = itertools.islice(code.co_positions(), max(traceback.tb_lasti, 0) // 2, None)
        line, end_line, column, end_column = next(positions, (None, None, None, None))
        is_known = end_line is not None and column is not None and end_column is not None
        if is_known and line == entry.line and (line, column) < (end_line, end_column):
            entry = entry._replace(end_line=end_line, column=column, end_column=end_column)
    return entry


def _template() -> Iterator[None]:
    yield


def _frame_at(entry: Entry) -> types.FrameType:
    """The frame of a generator, since that of a function would keep its callers and their variables alive."""
    line = max(entry.line, 1)
    first_line = min(entry.first_line or _infer_first_line(entry), line)
    code = _template.__code__.replace(
        co_filename=entry.filename,
        co_name=entry.name,
        co_firstlineno=first_line,
        co_linetable=_location_table(entry, line - first_line),
    )
    if sys.version_info >= (3, 11):
        code = code.replace(co_qualname=entry.qualified_name or entry.name)
    generator = types.FunctionType(code, {"__name__": entry.module, "__file__": entry.filename})()
    # Python 3.12 links the frame of a started generator to the frame that finalizes it.
    if sys.version_info[:2] != (3, 12):
        next(generator)
    frame: types.FrameType = generator.gi_frame
    return frame


def _infer_first_line(entry: Entry) -> int:
    """IPython numbers the source of a function from its first line, so it shows wrong lines without that."""
    if entry.name == "<module>":
        return 1
    definition = re.compile(rf"\s*(async\s+)?def\s+{re.escape(entry.name)}\b")
    lines = linecache.getlines(entry.filename)[: entry.line]
    for number in range(len(lines), 0, -1):
        if definition.match(lines[number - 1]):
            return number
    return max(entry.line, 1)


def _location_table(entry: Entry, line_offset: int) -> bytes:
    """The `co_linetable` that puts every instruction of the template at the entry's position."""
    code_bytes = len(_template.__code__.co_code)
    if sys.version_info >= (3, 11):
        span = _varint(max(entry.end_line - entry.line, 0)) + _varint(entry.column + 1) + _varint(entry.end_column + 1)
        # A line is relative to the one before it, and its lowest bit is the sign.
        first = bytes([_LONG_LOCATION]) + _varint(line_offset << 1) + span
        following = bytes([_LONG_LOCATION]) + _varint(0) + span
        return first + following * (code_bytes // 2 - 1)
    else:
        # Pairs of a number of bytes and a step of at most 127 lines.
        steps, rest = divmod(line_offset, 127)
        return bytes([0, 127]) * steps + bytes([code_bytes, rest])


def _varint(number: int) -> bytes:
    """Six bits in each byte, lowest first. The seventh bit says that another byte follows."""
    encoded = bytearray()
    while number >= 64:
        encoded.append(64 | number & 63)
        number >>= 6
    encoded.append(number)
    return bytes(encoded)
