"""Stores the errors that are too large for the scheduler in files on the worker. `large_errors.py` fetches them.

The process that raised an error may be busy or gone by the time the client asks for it. Any other process of the same
worker can read the file.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from starling._core import task_context
from starling._protocol.error_format import UncutRecordsFile

_TOTAL_BYTES_MAX: Final = 256 * 1024 * 1024
_FILES_MAX: Final = 1000
_NAME: Final = re.compile(r"\d{20}-[0-9a-f]{16}-\d+")
"""A file name sorts by age and includes the file's size, so that one listing tells which files to delete."""


def store(records: bytes) -> UncutRecordsFile | None:
    """Writes a file, and deletes the oldest ones beyond the limits. `None` if that fails, as on a full disk."""
    name = f"{time.time_ns():020}-{os.urandom(8).hex()}-{len(records)}"
    try:
        folder = _folder()
        folder.mkdir(exist_ok=True)
        _make_room(folder, len(records))
        try:
            (folder / name).write_bytes(records)
        except OSError:
            (folder / name).unlink(missing_ok=True)
            raise
    except (OSError, ValueError):
        return None
    return UncutRecordsFile(task_context.get_worker().address, name, len(records))


def read(names: Sequence[str]) -> list[bytes | None]:
    """Returns the contents of each file, or `None` if it is gone. Pickles refer to this function by name."""
    folder = _folder()
    contents: list[bytes | None] = []
    for name in names:
        try:
            contents.append((folder / name).read_bytes() if _NAME.fullmatch(name) else None)
        except OSError:
            contents.append(None)
    return contents


def _folder() -> Path:
    return Path(task_context.get_worker().local_directory, ".starling-errors")


def _make_room(folder: Path, nbytes: int) -> None:
    # NFS adds files of its own, whose names begin with a full stop.
    names = sorted(name for name in os.listdir(folder) if name[0] != ".")
    sizes = [int(name.rpartition("-")[2]) for name in names]
    count, total = len(names) + 1, sum(sizes) + nbytes
    for name, size in zip(names, sizes, strict=True):
        if count <= _FILES_MAX and total <= _TOTAL_BYTES_MAX:
            break
        # Another process may have deleted it.
        (folder / name).unlink(missing_ok=True)
        count, total = count - 1, total - size
