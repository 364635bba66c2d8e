"""The shared library with the kernels for blocks of arrays, which a node sends to its processes. `_blocks/` loads
it."""

from __future__ import annotations

import os

descriptor = -1
"""It stays open, since the dynamic loader knows a library by its path in `/proc/self/fd`."""


def receive(received: int) -> None:
    """Keeps the first library. Slots that are threads of one process each get one."""
    global descriptor
    if descriptor < 0:
        descriptor = received
    else:
        os.close(received)
