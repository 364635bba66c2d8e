"""Polling helpers for conditions that other processes bring about."""

from __future__ import annotations

import os
import time
from collections.abc import Callable

TIMEOUT_SECONDS = 120


def until(condition: Callable[[], object]) -> None:
    """Waits for a condition, and fails the test on timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"the condition does not hold after {TIMEOUT_SECONDS} s"
        time.sleep(0.01)


def is_running(process: int) -> bool:
    """True until the process has exited and been reaped."""
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    return True
