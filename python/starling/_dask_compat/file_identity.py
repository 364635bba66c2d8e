"""Tells a worker which file its client has opened, since the path may name another one by the time of a task."""

from __future__ import annotations

import contextlib
import functools
import os
import zlib
from stat import S_ISREG
from typing import Final, NamedTuple

_HEADER_BYTES: Final = 64 * 1024
"""The start of a netCDF file has its attributes, such as the scale, and usually its first values."""


class FileIdentity(NamedTuple):
    host: str
    process: int
    device: int
    inode: int
    size: int
    modified_ns: int
    header_checksum: int

    @classmethod
    def of(cls, path: str) -> FileIdentity | None:
        """What this process finds at the path now."""
        try:
            stat = os.stat(path)
            if not S_ISREG(stat.st_mode):
                return None
            checksum = _cached_header_checksum(path, stat.st_ino, stat.st_ctime_ns)
        except (OSError, ValueError):
            return None
        return cls(os.uname().nodename, os.getpid(), stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns, checksum)

    def open(self, path: str) -> int:
        """A descriptor of this file. Raises `OSError` if it is known to have been replaced, and is out of reach."""
        descriptor = os.open(path, os.O_RDONLY)
        if not self._differs_from(descriptor):
            return descriptor
        os.close(descriptor)
        if self.host == os.uname().nodename:
            # The client's library usually still has it open.
            with contextlib.suppress(OSError):
                for number in os.listdir(f"/proc/{self.process}/fd"):
                    found = self._open_link(f"/proc/{self.process}/fd/{number}")
                    if found is not None:
                        return found
        raise replaced_error(path)

    def _differs_from(self, descriptor: int) -> bool:
        stat = os.fstat(descriptor)
        if stat.st_ino == self.inode:
            return False
        # Another machine or container may have its own copy, and some file systems have no stable inodes.
        is_same_mount = self.host == os.uname().nodename and stat.st_dev == self.device
        if is_same_mount and stat.st_mtime_ns != self.modified_ns:
            return True
        return stat.st_size != self.size or _header_checksum(descriptor) != self.header_checksum

    def _open_link(self, link: str) -> int | None:
        with contextlib.suppress(OSError):
            stat = os.stat(link)
            if stat.st_dev == self.device and stat.st_ino == self.inode:
                descriptor = os.open(link, os.O_RDONLY | os.O_NONBLOCK)
                # The client may have reused the number in between.
                if os.path.samestat(stat, os.fstat(descriptor)):
                    return descriptor
                os.close(descriptor)
        return None


def _header_checksum(descriptor: int) -> int:
    return zlib.crc32(os.pread(descriptor, _HEADER_BYTES, 0))


@functools.lru_cache(maxsize=4096)
def _cached_header_checksum(path: str, _inode: int, _changed_ns: int) -> int:
    """A graph has the identity of a file in many tasks."""
    with open(path, "rb", buffering=0) as file:
        return _header_checksum(file.fileno())


def replaced_error(path: str) -> OSError:
    return OSError(f"{path} has been replaced or removed since xarray opened it: open the dataset again")
