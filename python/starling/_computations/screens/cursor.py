"""Asks a terminal for the column of its cursor.

The progress bar must not disturb a partly written line. Other processes write to the terminal too, so only the terminal
knows where its cursor is.
"""

from __future__ import annotations

import fcntl
import os
import re
import select
import termios
import weakref
from typing import Final, TextIO

from starling._core.durations import deadline

_REQUEST: Final = b"\x1b[6n"
_REPORT: Final = re.compile(rb"\x1b\[\d+;(\d+)R")
_ANSWER_SECONDS: Final = 1.0
"""The timeout for the terminal's report. It allows for a slow connection, since a late report would appear as typed
text."""
_BYTES_MAX: Final = 4096
"""Keys that are pressed meanwhile come before the report."""
_LINE_INPUT: Final = termios.ICANON | termios.ECHO
_LOCAL_MODES: Final = 3
"""The index of the local modes in the result of `tcgetattr`."""
_silent_streams: Final[weakref.WeakSet[TextIO]] = weakref.WeakSet()
"""The streams whose terminals have failed to answer once. They are not asked again."""


def find_column(stream: TextIO) -> int | None:
    """Returns the cursor's column, counted from 1. The process must be in the foreground.

    Returns `None` if the terminal does not answer, or if asking would consume input that is meant for someone else.
    """
    try:
        descriptor = stream.fileno()
        modes = termios.tcgetattr(descriptor)
        is_readable = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
        # In other modes, some program is reading keys or a password.
        if stream in _silent_streams or not is_readable or modes[_LOCAL_MODES] & _LINE_INPUT != _LINE_INPUT:
            return None
        stream.flush()
        single_keys = list(modes)
        single_keys[_LOCAL_MODES] &= ~_LINE_INPUT
        try:
            termios.tcsetattr(descriptor, termios.TCSANOW, single_keys)
            # The report would come behind what the user has typed ahead, which cannot be put back.
            return None if _has_input(descriptor, 0) else _ask(stream)
        finally:
            termios.tcsetattr(descriptor, termios.TCSANOW, modes)
    except (AttributeError, OSError, TypeError, ValueError, termios.error):
        return None


def _ask(stream: TextIO) -> int | None:
    descriptor, time_left, received = stream.fileno(), deadline(_ANSWER_SECONDS), b""
    os.write(descriptor, _REQUEST)
    while len(received) < _BYTES_MAX and _has_input(descriptor, time_left()) and (byte := os.read(descriptor, 1)):
        received += byte
        if report := _REPORT.search(received):
            return int(report[1])
    _silent_streams.add(stream)
    return None


def _has_input(descriptor: int, seconds: float | None) -> bool:
    readable, _, _ = select.select([descriptor], [], [], seconds)
    return bool(readable)
