"""Passes what tasks print on to the cell of marimo that is running.

marimo gives each run of a cell its own standard output and error. The companion would keep those of the cell that has
started it.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from typing import Final

_READ_BYTES: Final = 64 * 1024


def is_in_cell() -> bool:
    return type(sys.stdout).__module__.startswith("marimo.")


def open_relay(descriptor: int) -> int:
    """The writing end of a pipe that leads to this descriptor, whatever file that is then. The caller closes it."""
    source, sink = os.pipe()
    arguments = source, descriptor, os.dup(descriptor)
    threading.Thread(target=_relay, args=arguments, name="starling-output", daemon=True).start()
    return sink


def _relay(source: int, descriptor: int, first_cell: int) -> None:
    """While no cell runs, the descriptor leads to the log of marimo's server. The first cell is the better place."""
    try:
        while data := os.read(source, _READ_BYTES):
            with contextlib.suppress(OSError):
                while data:
                    data = data[os.write(descriptor if is_in_cell() else first_cell, data) :]
    finally:
        os.close(source)
        os.close(first_cell)
