"""Out-of-memory protection: checks the available memory, according to `/proc` and cgroups, before a large copy."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from typing import Final

from starling._os import IS_PORTABLE, read_kernel_file

ADVICE: Final = "split the work into more and smaller parts, or have tasks write large results to files"
_CGROUP_ROOT: Final = "/sys/fs/cgroup"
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
        for line in read_kernel_file("/proc/self/cgroup").splitlines():
            _, controllers, group = line.split(":", 2)
            if not controllers:
                yield from (
                    free + swap for free in _cgroup_free_bytes(_CGROUP_ROOT, group, "memory.max", "anon", "shmem")
                )
            elif "memory" in controllers.split(","):
                names = "memory.limit_in_bytes", "total_rss", "total_shmem"
                yield from (free + swap for free in _cgroup_free_bytes(f"{_CGROUP_ROOT}/memory", group, *names))


def _cgroup_free_bytes(top: str, group: str, limit: str, *used: str) -> Iterator[int]:
    """The free bytes of a cgroup and each ancestor: the value in the `limit` file minus the `used` fields of
    `memory.stat`."""
    folder = os.path.normpath(top + group)
    while folder.startswith(top):
        # Without a limit, the file is missing or says `max`.
        with contextlib.suppress(OSError, KeyError, ValueError):
            counters = _read_counters(f"{folder}/memory.stat")
            yield max(0, int(read_kernel_file(f"{folder}/{limit}")) - sum(counters[name] for name in used))
        folder = os.path.dirname(folder)


def _read_counters(path: str) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, read_kernel_file(path).splitlines())}
