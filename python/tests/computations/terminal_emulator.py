"""A pseudo-terminal whose other end is a terminal emulator."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pty
import re
import struct
import termios
import threading
from collections.abc import Iterator

import pyte

ROWS = 12
_HISTORY_ROWS = 10_000


class Emulator:
    def __init__(self, columns: int, controller: int, answers: bool) -> None:
        self._controller = controller
        self.text = ""
        """All that it has received."""
        self.screen = pyte.HistoryScreen(columns, ROWS, history=_HISTORY_ROWS)
        if answers:
            self.screen.write_process_input = self.type
        self._stream = pyte.Stream(self.screen)
        self._lock = threading.Lock()

    def type(self, text: str) -> None:
        os.write(self._controller, text.encode())

    def read(self) -> None:
        # Linux reports the end as an error.
        with contextlib.suppress(OSError):
            while data := os.read(self._controller, 65536):
                with self._lock:
                    self._stream.feed(data.decode(errors="replace"))
                    self.text += data.decode(errors="replace")

    @property
    def frames(self) -> list[str]:
        """Each state of the bar."""
        return re.findall(r"\r([^\r\x1b]+)\x1b\[K", self.text)

    @property
    def lines(self) -> list[str]:
        """What can be read now, with the rows that have scrolled out."""
        with self._lock:
            columns = range(self.screen.columns)
            earlier = ["".join(row[column].data for column in columns) for row in self.screen.history.top]
            return [line.rstrip() for line in (*earlier, *self.screen.display) if line.strip()]


@contextlib.contextmanager
def emulated_terminal(
    columns: int = 100, tells_size: bool = True, answers: bool = True
) -> Iterator[tuple[Emulator, int]]:
    """Yields the emulator and the terminal's descriptor. At the end, it waits until all have closed their copies."""
    controller, device = pty.openpty()
    if tells_size:
        fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", ROWS, columns, 0, 0))
    emulator = Emulator(columns, controller, answers)
    reader = threading.Thread(target=emulator.read)
    reader.start()
    try:
        yield emulator, device
    finally:
        os.close(device)
        reader.join()
        os.close(controller)
