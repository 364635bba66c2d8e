"""Ends a slot with its node, even if a task never lets go of the GIL.

The node's side is `Lifeline` in `crates/pyhost/src/process.rs`.
"""

from __future__ import annotations

import fcntl
import os
import signal
from typing import Final

_F_SETSIG: Final = 10
"""Not every build of Python has this number."""


def hold(pipe: int) -> None:
    """Has the system kill this process's group when the other end of the pipe is closed."""
    fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpgrp())
    fcntl.fcntl(pipe, _F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)
