"""Has the C library keep freed memory for the next arrays, and give it back once the process is idle.

Memory from the system costs a page fault and a cleared page for every 4 KiB, which takes several times as long as most
arithmetic on it. Only glibc has these settings.
"""

from __future__ import annotations

import ctypes
import os
import sys
from typing import Final

from starling._os import IS_PORTABLE, libc

IDLE_SECONDS: Final = 0.25
"""The time without a task after which the memory goes back."""
_KEPT_BYTES: Final = 64 * 1024 * 1024
"""The most that glibc would keep by itself, once it has seen large allocations."""
_LIMIT_PER_PROCESS_MIN: Final = 10**9
"""With less memory glibc goes on adapting its thresholds, which causes fewer page faults than small fixed ones."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3

_IS_GLIBC: Final = not IS_PORTABLE and hasattr(libc, "gnu_get_libc_version")


def keep_freed_memory(memory_limit: int | None, processes: int) -> None:
    """Sets the thresholds for one of so many processes of a worker, unless the environment has its own."""
    is_tuned = "glibc.malloc" in os.environ.get("GLIBC_TUNABLES", "") or any(
        name.startswith(("MALLOC_TRIM_", "MALLOC_MMAP_", "MALLOC_TOP_")) for name in os.environ
    )
    has_room = memory_limit is None or memory_limit >= processes * _LIMIT_PER_PROCESS_MIN
    if _IS_GLIBC and has_room and not is_tuned:
        libc.mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
        libc.mallopt(_M_MMAP_THRESHOLD, _KEPT_BYTES // 2)


def release_freed_memory() -> None:
    """Gives all free pages back to the system, also those between allocations."""
    # Arrow's pool reuses freed memory by itself, but gives it back only during later calls.
    if (arrow_pool := getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)) is not None:
        arrow_pool().release_unused()
    if _IS_GLIBC:
        libc.malloc_trim(ctypes.c_size_t(0))
