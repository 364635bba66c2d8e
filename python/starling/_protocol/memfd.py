"""Files in memory, which other processes can map.

Python has these calls and numbers only if the C library of its build had them, and conda's builds use an old one.
"""

from __future__ import annotations

import ctypes
import fcntl
import mmap
import os
from typing import Final

_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_ADD_SEALS: Final = 1033
_ALL_SEALS: Final = 0b1111
"""Nobody may write, grow, shrink or seal further."""
_MAP_FIXED: Final = 0x10
_libc: Final = ctypes.CDLL(None, use_errno=True)
_libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64)
_libc.mmap.restype = ctypes.c_void_p


def create() -> int:
    """The descriptor of a new, empty file."""
    descriptor: int = _libc.memfd_create(b"starling", _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if descriptor < 0:
        raise _last_error()
    return descriptor


def map_privately(descriptor: int, size: int, offset: int) -> mmap.mmap:
    """A copy-on-write mapping of the file that keeps no descriptor open, as one that `mmap` makes of it would."""
    access = mmap.PROT_READ | mmap.PROT_WRITE
    mapping = mmap.mmap(-1, size, mmap.MAP_PRIVATE, access)
    address = ctypes.addressof(ctypes.c_char.from_buffer(mapping))
    # The file takes the place of the empty pages, and is unmapped with the object.
    if _libc.mmap(address, size, access, mmap.MAP_PRIVATE | _MAP_FIXED, descriptor, offset) != address:
        raise _last_error()
    return mapping


def _last_error() -> OSError:
    code = ctypes.get_errno()
    return OSError(code, os.strerror(code))


def seal(descriptor: int) -> None:
    """Lets nobody change the file any more."""
    fcntl.fcntl(descriptor, _F_ADD_SEALS, _ALL_SEALS)
