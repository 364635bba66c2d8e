"""Out-of-memory protection: checks the available memory, according to `/proc` and cgroups, before a large copy."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from typing import Final

from starling._os import IS_PORTABLE, cgroup_folders, read_kernel_file

ADVICE: Final = "split the work into more and smaller parts, or have tasks write large results to files"
_CGROUP_V1_NAMES: Final = ("memory.limit_in_bytes", "total_rss", "total_shmem")
_CGROUP_V2_NAMES: Final = ("memory.max", "anon", "shmem")
"""The file with the limit, and the fields of `memory.stat` that count against it."""
_CHECKED_MIN: Final = 64 * 1024 * 1024
"""The size from which the cost of the check is negligible compared to the copy."""


def check_room(nbytes: int) -> None:
    """Raises `MemoryError` if a copy of this size would not fit. Writing it to shared memory would not fail, but
    trigger the OOM killer, or in portable mode fill the disk."""
    if nbytes < _CHECKED_MIN:
        return
    if IS_PORTABLE:
        disk = os.statvfs(tempfile.gettempdir())
        free, where = disk.f_bavail * disk.f_frsize, f"in {tempfile.gettempdir()} (TMPDIR)"
    else:
        free, where = min(_free_bytes(), default=nbytes), "of memory"
    if nbytes > free:
        raise MemoryError(
            f"a value of {nbytes >> 20:,} MiB cannot be sent, since {free >> 20:,} MiB {where} are free: {ADVICE}"
        )


def _free_bytes() -> Iterator[int]:
    """The free bytes of the machine, and of each cgroup around this process that has a limit."""
    with contextlib.suppress(OSError, KeyError):
        machine = _read_counters("/proc/meminfo")
        swap = machine["SwapFree:"] * 1024
        yield machine["MemAvailable:"] * 1024 + swap
        for folder, is_legacy in cgroup_folders("memory"):
            limit, *used = _CGROUP_V1_NAMES if is_legacy else _CGROUP_V2_NAMES
            # Without a limit, the file is missing or says `max`.
            with contextlib.suppress(OSError, KeyError, ValueError):
                counters = _read_counters(f"{folder}/memory.stat")
                yield max(0, int(read_kernel_file(f"{folder}/{limit}")) - sum(counters[name] for name in used)) + swap


def _read_counters(path: str) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, read_kernel_file(path).splitlines())}
