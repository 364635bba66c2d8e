"""Polling helpers for conditions that other processes bring about."""

from __future__ import annotations

import os
import time
from collections.abc import Callable

PATIENCE = 120


def until(holds: Callable[[], object]) -> None:
    """Waits for a condition, and fails the test on timeout."""
    deadline = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < deadline, f"the condition does not hold after {PATIENCE} s"
        time.sleep(0.01)


def is_running(process: int) -> bool:
    """True until the process has exited and been reaped."""
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    return True
