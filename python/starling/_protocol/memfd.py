"""Files in memory, which other processes can map.

Python has these calls and numbers only if the C library of its build had them, and conda's builds use an old one.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
from typing import Final

_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_ADD_SEALS: Final = 1033
_ALL_SEALS: Final = 0b1111
"""Nobody may write, grow, shrink or seal further."""
_libc: Final = ctypes.CDLL(None, use_errno=True)


def create() -> int:
    """The descriptor of a new, empty file."""
    descriptor: int = _libc.memfd_create(b"starling", _MFD_CLOEXEC | _MFD_ALLOW_SEALING)
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return descriptor


def seal(descriptor: int) -> None:
    """Lets nobody change the file any more."""
    fcntl.fcntl(descriptor, _F_ADD_SEALS, _ALL_SEALS)
