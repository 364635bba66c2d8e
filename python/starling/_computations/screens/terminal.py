"""Draws the progress bar in a terminal, without writing on the cursor's line, which may have the program's text.

Tasks and subprocesses write to the terminal at any time, unseen by this process. So the bar takes the last row, and
limits scrolling to the rows above it. The summary lines are inserted above the cursor's line. Each escape sequence is
one write, and leaves the cursor where the program expects it.

Two cursor positions are not safe, so the terminal is asked for the position first. In the last column, any movement
cancels the pending line wrap, and the next character overwrites the last one. In the middle of a line, the row may be
the continuation of the row above. A terminal that cannot be asked still gets the bar, since both cases are rare.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import termios
import textwrap
import unicodedata
from typing import Final, TextIO

from starling._computations.screens.cursor import find_column
from starling._computations.screens.formats import plain_bar, plain_lines
from starling._computations.screens.other_bars import open_tqdm_bars
from starling._computations.text import ComputationSummary, Progress

_MARKS_COLUMNS_MIN: Final = 70
"""A narrower terminal gets only the text, without the graphical bar."""
_ROWS_MIN: Final = 3
_DEFAULT_COLUMNS: Final = 80

_SAVE_CURSOR: Final = "\x1b7"
_RESTORE_CURSOR: Final = "\x1b8"
_ERASE_REST: Final = "\x1b[K"
_PLAIN_COLORS: Final = "\x1b[m"
_DOWN: Final = "\x1b[B"
_INSERT_ROW: Final = "\x1b[L"
_MAKE_ROOM: Final = f"{_SAVE_CURSOR}\x1b[r{_RESTORE_CURSOR}\x1bD\x1b[A"
"""Lets all rows scroll, and scrolls if the cursor is in the last one. The cursor keeps its column."""
_ERASE_BELOW: Final = f"{_MAKE_ROOM}{_SAVE_CURSOR}{_DOWN}\r\x1b[J{_RESTORE_CURSOR}"
_RELEASE_ROW: Final = f"{_MAKE_ROOM}{_SAVE_CURSOR}\x1b[999;1H{_ERASE_REST}{_RESTORE_CURSOR}"
_GUARD_SCRIPT: Final = """trap '' HUP INT QUIT TERM TTOU; trap exit TSTP; trap 'printf %s "$0"' EXIT; read -r line"""
"""A shell script that prints its argument when this process is killed, or is suspended by Ctrl-Z.

The argument restores the scrolling region. The user's shell would otherwise lose a row.
"""


def is_terminal(stream: TextIO | None) -> bool:
    try:
        return stream is not None and stream.isatty() and os.environ.get("TERM") != "dumb"
    except (AttributeError, ValueError):
        return False


class Terminal:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._guard: subprocess.Popen[bytes] | None = None
        """The process that runs `_GUARD_SCRIPT`. Set while the bar occupies its row."""
        self._size: os.terminal_size | None = None
        """The size of the terminal when the bar was last drawn."""
        self._stays_away = False

    def draw(self, progress: Progress) -> None:
        size = self._measure()
        if self._stays_away or size is None or size.lines < _ROWS_MIN or not self._is_free():
            return self.release()
        if self._guard is None and (find_column(self._stream) or 1) >= size.columns:
            self._stays_away = True
            return None
        # After a change of the size, the bar may be in any row below the cursor.
        start = _ERASE_BELOW if self._guard is not None and size != self._size else _MAKE_ROOM
        if not self._start_guard():
            return None
        self._size = size
        line = plain_bar(progress) if size.columns >= _MARKS_COLUMNS_MIN else progress.text
        take_row = f"\x1b[1;{size.lines - 1}r\x1b[{size.lines};1H{_PLAIN_COLORS}"
        # A line that wraps cannot be overwritten.
        self._write(f"{start}{_SAVE_CURSOR}{take_row}\r{_cut(line, size.columns - 1)}{_ERASE_REST}{_RESTORE_CURSOR}")

    def release(self) -> None:
        if (guard := self._guard) is None:
            return
        if guard.poll() is None or not self._is_in_background():
            self._write(_RELEASE_ROW if self._measure() == self._size else _ERASE_BELOW)
        self._guard = None
        with guard:
            guard.kill()

    def finish(self, summary: ComputationSummary | None, advice: str | None) -> None:
        self.release()
        lines = plain_lines(summary, advice)
        if not lines or not self._is_free() or find_column(self._stream) not in (1, None):
            return
        size = self._measure()
        columns = (_DEFAULT_COLUMNS if size is None else size.columns) - 1
        text = ""
        for line in lines:
            for row in textwrap.wrap(line, max(columns, 1)):
                inserted = f"{_INSERT_ROW}{_PLAIN_COLORS}\r{_cut(row, columns)}\n"
                text += f"{_MAKE_ROOM}{_SAVE_CURSOR}{inserted}{_RESTORE_CURSOR}{_DOWN}"
        self._write(text)

    def _start_guard(self) -> bool:
        """Starts the guard process unless it is running. Returns false if it cannot be started."""
        if self._guard is not None and self._guard.poll() is not None:
            with self._guard:
                self._guard = None
        if self._guard is None:
            command = ["/bin/sh", "-c", _GUARD_SCRIPT, _RELEASE_ROW]
            with contextlib.suppress(OSError, ValueError):
                output = self._stream.fileno()
                self._guard = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, cwd="/", env={})
        return self._guard is not None

    def _measure(self) -> os.terminal_size | None:
        """Returns the size of the terminal, or `None` if it is unknown."""
        try:
            size = os.get_terminal_size(self._stream.fileno())
        except (AttributeError, OSError, ValueError):
            return None
        return size if size.columns and size.lines else None

    def _is_free(self) -> bool:
        """False if something else moves the cursor between rows: the shell, tqdm, or a program such as a pager."""
        if self._is_in_background() or any(is_terminal(getattr(bar, "fp", None)) for bar in open_tqdm_bars()):
            return False
        try:
            _, _, _, local_modes, *_ = termios.tcgetattr(self._stream.fileno())
        except (AttributeError, OSError, ValueError, termios.error):
            return False
        return bool(local_modes & termios.ICANON)

    def _is_in_background(self) -> bool:
        try:
            return os.tcgetpgrp(self._stream.fileno()) != os.getpgrp()
        except (AttributeError, OSError, ValueError):
            return False

    def _write(self, text: str) -> None:
        # The terminal may be gone. The stream itself would split the text at each line end.
        with contextlib.suppress(OSError, ValueError):
            self._stream.flush()
            data = text.encode(getattr(self._stream, "encoding", None) or "ascii", errors="replace")
            while data:
                data = data[os.write(self._stream.fileno(), data) :]


def _cut(text: str, columns: int) -> str:
    for position, character in enumerate(text):
        columns -= 2 if unicodedata.east_asian_width(character) in "WF" else 1
        if columns < 0:
            return text[:position]
    return text
