"""Stamps of the local files that a task's arguments, or the variables of its function, may name."""

from __future__ import annotations

import os
import stat
import zlib
from collections.abc import Mapping
from typing import Any, Final

FOLDER: Final = "folder"
FILLED_FOLDER: Final = "filled folder"
"""The stamp of a folder to which the task has added files."""
MISSING: Final = "missing"
"""The stamp of an argument that names nothing."""
_SAMPLE_BYTES: Final = 1024


def stamp(path: str) -> str | None:
    """The size and the time of the last change. The size of a folder is -1. `None` if it is neither kind."""
    try:
        status = os.stat(os.path.expanduser(path))
    except (OSError, ValueError):
        return None
    if stat.S_ISREG(status.st_mode):
        return f"{status.st_size}:{status.st_mtime_ns}"
    return f"-1:{status.st_mtime_ns}" if stat.S_ISDIR(status.st_mode) else None


def size_in(file_stamp: str) -> int:
    return int(file_stamp.partition(":")[0])


def has_entries(path: str) -> bool:
    try:
        with os.scandir(os.path.expanduser(path)) as entries:
            return any(entries)
    except OSError:
        return False


def prefix_checksum(path: str, size: int) -> int | None:
    """A checksum of both ends of the file's first `size` bytes, which appending keeps. `None` if it has fewer."""
    count = min(size, _SAMPLE_BYTES)
    try:
        with open(os.path.expanduser(path), "rb", buffering=0) as file:
            sample = os.pread(file.fileno(), count, 0) + os.pread(file.fileno(), count, size - count)
    except OSError:
        return None
    return zlib.crc32(sample) if len(sample) == 2 * count else None


def classify(paths: Mapping[str, bool], before: Mapping[str, str | None]) -> dict[str, dict[str, Any]]:
    """After a task, returns the stamps of its `inputs`, and of its `outputs`: the files that have changed meanwhile.

    `paths` says whether each is an argument. The others count only as inputs, and only if they have contents, since
    the variables of a script also name flags, and `logs`, which are never verified. `prefixes` has the size and
    the :func:`prefix_checksum` of each file that has grown.
    """
    inputs, outputs, logs = dict[str, str](), dict[str, str](), dict[str, str]()
    prefixes = {}
    for path, is_argument in paths.items():
        if (after := stamp(path)) is None:
            if is_argument:
                inputs[path] = MISSING
            continue
        if (size := size_in(after)) > size_in(before[path] or "0") or not size:
            prefixes[path] = size, prefix_checksum(path, size)
        if not is_argument:
            if size > 0:
                (inputs if after == before[path] else logs)[path] = after
        elif size < 0:
            outputs[path] = FILLED_FOLDER if after != before[path] and has_entries(path) else FOLDER
        else:
            (inputs if after == before[path] else outputs)[path] = after
    return {"inputs": inputs, "outputs": outputs, "logs": logs, "prefixes": prefixes}
