"""malloc tuning: retains freed memory for the next arrays, and returns it to the OS once the process is idle.

Fresh memory costs a page fault and a zeroed page per 4 KiB, which takes several times as long as most arithmetic on it.
Only glibc has these settings.
"""

from __future__ import annotations

import ctypes
import functools
import os
import sys
from typing import Final

from starling._os import IS_PORTABLE, libc
from starling._protocol import fresh_lists

IDLE_SECONDS: Final = 0.25
"""The idle time after which freed memory is returned to the OS."""
_RETAINED_BYTES: Final = 64 * 1024 * 1024
"""The most that glibc would keep by itself, once it has seen large allocations."""
_RETAINED_BYTES_MAX: Final = 4 * _RETAINED_BYTES
_RETAINED_DIVISOR: Final = 15
"""A process keeps up to this share of its limit, for tasks with several blocks."""
_LIMIT_PER_PROCESS_MIN: Final = 10**9
"""Below this limit, glibc's dynamic thresholds are kept. They cause fewer page faults than small fixed ones."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8

_IS_GLIBC: Final = not IS_PORTABLE and hasattr(libc, "gnu_get_libc_version")


def keep_freed_memory(memory_limit: int | None, processes: int) -> None:
    """Sets the malloc thresholds for one of a worker's `processes`, unless the environment already tunes them."""
    is_tuned = "glibc.malloc" in os.environ.get("GLIBC_TUNABLES", "") or any(
        name.startswith(("MALLOC_TRIM_", "MALLOC_MMAP_", "MALLOC_TOP_")) for name in os.environ
    )
    has_enough_memory = memory_limit is None or memory_limit >= processes * _LIMIT_PER_PROCESS_MIN
    if _IS_GLIBC and has_enough_memory and not is_tuned:
        share = _RETAINED_BYTES_MAX if memory_limit is None else memory_limit // (processes * _RETAINED_DIVISOR)
        libc.mallopt(_M_TRIM_THRESHOLD, min(share, _RETAINED_BYTES_MAX))
        libc.mallopt(_M_MMAP_THRESHOLD, _RETAINED_BYTES // 2)


@functools.cache
def share_arenas() -> None:
    """Gives further threads no arenas of their own, each of which would retain its freed memory."""
    if _IS_GLIBC and "MALLOC_ARENA_MAX" not in os.environ:
        libc.mallopt(_M_ARENA_MAX, 1)


def release_freed_memory() -> None:
    """Returns all free pages to the OS, including those between live allocations."""
    fresh_lists.kept.clear()
    # Arrow's pool reuses freed memory, but releases it only during later calls.
    if (arrow_pool := getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)) is not None:
        arrow_pool().release_unused()
    if _IS_GLIBC:
        libc.malloc_trim(ctypes.c_size_t(0))
