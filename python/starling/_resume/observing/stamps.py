"""Inputs and their stamps.

The *key* of an input is its kind, followed by a path or a name, as in `r:/data/a.csv`. Its *stamp* is a string that
changes when the input does. That of a regular file is `SIZE:MTIME_NS`, which is called its *status*, and may be
followed by `:HASH`. Journals store keys and stamps, so both are part of the format.
"""

from __future__ import annotations

import hashlib
import importlib.util
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

# The kinds of inputs.
KIND_LENGTH: Final = 2
CONTENTS: Final = "r:"
STATUS: Final = "s:"
"""The size and the modification time of a file."""
NAMED: Final = "n:"
"""Like `STATUS`, for a file whose path is among a task's arguments or variables, but which it was not seen to open."""
EXISTENCE: Final = "k:"
LISTING: Final = "l:"
TREE: Final = "t:"
"""A file, or all files below a folder."""
PREFIX: Final = "p:"
"""The start of a file that may grow."""
VARIABLE: Final = "e:"
MODULE: Final = "m:"
"""A module that was not found."""
CODE: Final = "c:"
"""The source of one of the user's modules. A change stops the run."""
UNSEEN: Final = "u:"
"""A description of something that cannot be observed. It has no stamp."""
DATABASE: Final = "d:"
"""A database of SQLite that the task has changed. Its stamp is the status afterwards, and invalidates no task."""
PATH_KINDS: Final = (CONTENTS, STATUS, NAMED, EXISTENCE, LISTING, TREE, PREFIX)

# The stamps that are not those of regular files.
MISSING: Final = "missing"
FOLDER: Final = "folder"
SPECIAL: Final = "special"
"""A pipe, a socket or a device."""
_FILE: Final = "file"
"""The stamp of a file or a module of which only the existence matters."""

SMALL_BYTES_MAX: Final = 64 * 1024
"""The contents of a file of up to this size are hashed, and are saved before a task overwrites it."""
GUARD_BYTES: Final = 8
_SAMPLE_BYTES: Final = 1024
"""The stamp of a prefix has the hash of this many bytes at its end."""
_stat: Final = os.stat
"""The original function, from before `hooks.install` wraps it."""


class FileStamp(NamedTuple):
    """The stamp of a regular file. The journal has its fields as one string, with colons between them."""

    size: int
    mtime_ns: int
    content_hash: str
    """Empty for a large file, and in a status."""

    @classmethod
    def parse(cls, stamp: str) -> FileStamp | None:
        """Returns None unless this is the stamp of a regular file."""
        size, _, rest = stamp.partition(":")
        mtime_ns, _, content_hash = rest.partition(":")
        # A time before 1970 is negative.
        if not mtime_ns.lstrip("-").isdigit():
            return None
        return cls(int(size), int(mtime_ns), content_hash)


def split(key: str) -> tuple[str, str]:
    """Returns the kind of an input, and its path or name."""
    return key[:KIND_LENGTH], key[KIND_LENGTH:]


def take(key: str, like: str = "") -> str:
    """Returns the present stamp of an input in this process. For a prefix, the earlier stamp `like` gives the size."""
    kind, name = split(key)
    if kind == VARIABLE:
        value = os.environ.get(name)
        return MISSING if value is None else _hash(os.fsencode(value))
    if kind == MODULE:
        return MISSING if importlib.util.find_spec(name) is None else _FILE
    if kind == CODE:
        return of_source_file(name)
    if kind == LISTING:
        return of_listing(name)
    if kind == PREFIX:
        return _of_prefix(name, size_in(like or status(name)))
    if kind == UNSEEN:
        return ""
    found = status(name) if kind in (STATUS, NAMED, EXISTENCE) else of_file(name)
    if kind == TREE and found == FOLDER:
        return of_tree(name, {})
    return project(kind, found)


def take_all(keys: Iterable[str]) -> list[str]:
    """Returns the present stamps of these inputs. The client runs this as a task, so pickles have its name."""
    return list(map(take, keys))


def status(path: str) -> str:
    """Returns the status of a regular file, or else `MISSING`, `FOLDER` or `SPECIAL`."""
    try:
        found = _stat(path)
    except (OSError, ValueError):
        return MISSING
    if stat.S_ISREG(found.st_mode):
        return f"{found.st_size}:{found.st_mtime_ns}"
    return FOLDER if stat.S_ISDIR(found.st_mode) else SPECIAL


def of_file(path: str) -> str:
    """Like `status`, but adds the hash of a small file's contents."""
    found = status(path)
    if 0 <= size_in(found) <= SMALL_BYTES_MAX:
        data = read_bytes(path, 0, SMALL_BYTES_MAX + 1)
        if data is not None:
            return f"{found}:{_hash(data)}"
    return found


def of_output(path: str) -> str:
    """Like `of_file`, but does not follow a symbolic link. The stamp of a link is the hash of where it points."""
    try:
        target = os.fsencode(os.readlink(path))
    except (OSError, ValueError):
        return of_file(path)
    return f"link {_hash(target)}"


def of_database(path: str) -> dict[str, str]:
    """Returns the stamps of the files of an SQLite database, by key."""
    found = {STATUS + path: status(path)}
    # While another connection is open, a commit may change only the write-ahead log.
    log = status(f"{path}-wal")
    if size_in(log) > 0:
        found[f"{STATUS}{path}-wal"] = log
    return found


def project(kind: str, stamp: str) -> str:
    """Returns the part of a file's stamp that an input of this kind depends on."""
    if size_in(stamp) < 0 or kind in (CONTENTS, TREE):
        return stamp
    if kind == EXISTENCE:
        return _FILE
    size_and_time = stamp.split(":")[:2]
    return ":".join(size_and_time)


def are_equal(first: str, second: str) -> bool:
    """True if two stamps are those of one version. For small files, only the contents count."""
    return first == second or version_in(first) == version_in(second)


def version_in(stamp: str) -> str:
    """Returns the part of a stamp that `are_equal` compares."""
    file = FileStamp.parse(stamp)
    if file is not None and file.content_hash:
        return file.content_hash
    return stamp


def size_in(stamp: str) -> int:
    """Returns the size of a regular file, or -1 for any other stamp."""
    size, colon, _ = stamp.partition(":")
    return int(size) if colon else -1


def mtime_ns_in(stamp: str) -> int:
    return int(stamp.split(":")[1])


def guard_of(path: str, stamp: str) -> bytes:
    """Returns a short hash of a file's path and status, as in the guards of a save request."""
    version = os.fsencode(f"{project(STATUS, stamp)} {path}")
    return hashlib.sha256(version).digest()[:GUARD_BYTES]


def of_listing(folder: str, added: Collection[str] = (), removed: Collection[str] = ()) -> str:
    """Returns the stamp that a folder's listing would have with the names `added`, and without those `removed`."""
    try:
        names = set(os.listdir(folder))
    except (OSError, ValueError):
        if not added:
            return MISSING
        names = set()
    names.update(added)
    names.difference_update(removed)
    listing = "/".join(sorted(names))
    return _hash(os.fsencode(listing))


def of_tree(root: str, assumed: Mapping[str, str]) -> str:
    """Returns the stamp of all files below a folder. The statuses in `assumed` replace the real ones of their paths."""
    files = dict(_walk(root))
    for path, found in assumed.items():
        if path.startswith(f"{root}/"):
            name = os.path.relpath(path, root)
            files.pop(name, None)
            if found not in (MISSING, FOLDER):
                files[name] = found
    listing = repr(sorted(files.items()))
    return _hash(os.fsencode(listing))


def of_source(text: str) -> str:
    return _hash(text.encode(errors="surrogatepass"))


def of_source_file(path: str) -> str:
    """Returns the stamp of a module's file. For Python source, it equals `of_source` of the text."""
    data = read_bytes(path)
    if data is None:
        return MISSING
    try:
        return of_source(importlib.util.decode_source(data))
    except (SyntaxError, ValueError):
        return _hash(data)


def read_bytes(path: str, offset: int = 0, count: int = -1) -> bytes | None:
    """Returns None if the file cannot be read."""
    try:
        with open(path, "rb") as file:
            file.seek(offset)
            return file.read(count)
    except OSError:
        return None


def sync_file(path: str) -> None:
    """Makes a file survive a crash of the machine. A lost entry of its folder only makes the stamp differ."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _of_prefix(path: str, size: int) -> str:
    count = max(0, min(size, _SAMPLE_BYTES))
    sample = read_bytes(path, size - count, count)
    if sample is None or len(sample) < count:
        return MISSING
    return f"{size}:{_hash(sample)}"


def _walk(root: str) -> Iterator[tuple[str, str]]:
    """Yields the relative path and the status of each file below a folder."""
    for parent, _, names in os.walk(root):
        for name in names:
            path = os.path.join(parent, name)
            yield os.path.relpath(path, root), status(path)


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]
