"""Shared memory files (memfd): creation, huge page allocation, and mapping."""

from __future__ import annotations

import ctypes
import functools
import mmap
import os
from typing import Final

from starling import _os

_MAP_FIXED: Final = 0x10
_MADV_COLLAPSE: Final = 25
_HUGE_PAGE_BYTES: Final = 2 * 1024 * 1024
_SETTINGS: Final = "/sys/kernel/mm/transparent_hugepage"
_SKIPPED_AFTER_FAILURE: Final = 64
"""The number of files that skip huge pages after a failed allocation, since compacting fragmented memory is slow."""
_libc: Final = _os.libc
_libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64)
_libc.mmap.restype = ctypes.c_void_p
_libc.madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)

_to_skip = 0


def create() -> int:
    """The descriptor of a new, empty file."""
    return _os.create_shared_file()


def allocate_huge_pages(descriptor: int, nbytes: int) -> None:
    """Backs the first `nbytes` of an empty file, rounded down, with huge pages if available. They are three times as
    fast to write, map and free. The node's side is `runtime/src/os/huge_pages.rs`."""
    global _to_skip
    nbytes -= nbytes % _HUGE_PAGE_BYTES
    if not nbytes or not _has_huge_pages():
        return
    if _to_skip > 0:
        _to_skip -= 1
        return
    try:
        # `MADV_COLLAPSE` skips ranges without any resident page.
        for last in range(_HUGE_PAGE_BYTES - 1, nbytes, _HUGE_PAGE_BYTES):
            os.pwrite(descriptor, b"\0", last)
        memory = map_privately(descriptor, nbytes, 0)
        if _libc.madvise(_address_of(memory), nbytes, _MADV_COLLAPSE) < 0:
            raise _os.last_error()
    except BlockingIOError:
        # A page was busy for a moment.
        pass
    except OSError:
        _to_skip = _SKIPPED_AFTER_FAILURE


@functools.cache
def _has_huge_pages() -> bool:
    """True if the system has huge pages of the usual size, and its administrator has not turned them off."""
    try:
        choice, size = (_os.read_kernel_file(f"{_SETTINGS}/{name}") for name in ("enabled", "hpage_pmd_size"))
        return "[never]" not in choice and int(size) == _HUGE_PAGE_BYTES
    except (OSError, ValueError):
        return False


def map_privately(descriptor: int, size: int, offset: int) -> memoryview:
    """Maps a file copy-on-write. Unlike `mmap.mmap`, it keeps no file descriptor open."""
    access = mmap.PROT_READ | mmap.PROT_WRITE
    # A huge page is mapped as such only if the address and the file offset are equally aligned.
    slack = _HUGE_PAGE_BYTES if size >= _HUGE_PAGE_BYTES else 0
    reserved = memoryview(mmap.mmap(-1, size + slack, mmap.MAP_PRIVATE, access))
    first = _address_of(reserved)
    gap = (offset - first) % slack if slack else 0
    # The file replaces the reserved anonymous pages, and is unmapped together with the `mmap` object.
    if _libc.mmap(first + gap, size, access, mmap.MAP_PRIVATE | _MAP_FIXED, descriptor, offset) != first + gap:
        raise _os.last_error()
    return reserved[gap : gap + size]


def _address_of(memory: memoryview) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))
