"""Inputs and their stamps. An input is a kind, followed by a path or a name. Its stamp changes when it does."""

from __future__ import annotations

import hashlib
import importlib.util
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

CONTENTS: Final = "r:"
STATUS: Final = "s:"
"""The size and the modification time of a file."""
NAMED: Final = "n:"
"""The same for a file that the task only names."""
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

MISSING: Final = "missing"
FOLDER: Final = "folder"
SPECIAL: Final = "special"
"""A pipe, a socket or a device."""
_FILE: Final = "file"
SMALL_BYTES_MAX: Final = 64 * 1024
"""The contents of a file of up to this size are hashed, and are saved before a task overwrites it."""
GUARD_BYTES: Final = 8
_SAMPLE_BYTES: Final = 1024
_stat: Final = os.stat
"""The function before it is wrapped."""


class FileStamp(NamedTuple):
    """The stamp of a regular file. The journal has its fields as one string, with colons between them."""

    size: int
    mtime_ns: int
    content_hash: str
    """Empty for a large file, and in a status."""

    @classmethod
    def parse(cls, stamp: str) -> FileStamp | None:
        size, _, rest = stamp.partition(":")
        mtime_ns, _, content_hash = rest.partition(":")
        return cls(int(size), int(mtime_ns), content_hash) if mtime_ns.lstrip("-").isdigit() else None


def split(key: str) -> tuple[str, str]:
    """The kind of an input, and its path or name."""
    return key[:2], key[2:]


def take(key: str, like: str = "") -> str:
    """The present stamp of an input in this process. That of a prefix has the size of the stamp `like`."""
    kind, name = split(key)
    if kind == VARIABLE:
        return MISSING if (value := os.environ.get(name)) is None else _hash(os.fsencode(value))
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
    """A task."""
    return list(map(take, keys))


def status(path: str) -> str:
    try:
        found = _stat(path)
    except (OSError, ValueError):
        return MISSING
    if stat.S_ISREG(found.st_mode):
        return f"{found.st_size}:{found.st_mtime_ns}"
    return FOLDER if stat.S_ISDIR(found.st_mode) else SPECIAL


def of_file(path: str) -> str:
    """The status, and for a small file the hash of its contents."""
    found = status(path)
    if 0 <= size_in(found) <= SMALL_BYTES_MAX and (data := read_bytes(path, 0, SMALL_BYTES_MAX + 1)) is not None:
        return f"{found}:{_hash(data)}"
    return found


def of_output(path: str) -> str:
    """The same, but a symbolic link has a stamp of its own."""
    try:
        return f"link {_hash(os.fsencode(os.readlink(path)))}"
    except (OSError, ValueError):
        return of_file(path)


def of_database(path: str) -> dict[str, str]:
    """The stamps of its files, by input. While another connection is open, a commit may change only the log."""
    found = {STATUS + path: status(path)}
    log = status(f"{path}-wal")
    if size_in(log) > 0:
        found[f"{STATUS}{path}-wal"] = log
    return found


def project(kind: str, stamp: str) -> str:
    """The part of a file's stamp that an input of this kind depends on."""
    if size_in(stamp) < 0 or kind in (CONTENTS, TREE):
        return stamp
    return _FILE if kind == EXISTENCE else ":".join(stamp.split(":")[:2])


def are_equal(first: str, second: str) -> bool:
    """Small files are equal if their contents are."""
    return first == second or version_in(first) == version_in(second)


def version_in(stamp: str) -> str:
    """The part of a stamp that `are_equal` compares."""
    file = FileStamp.parse(stamp)
    return file.content_hash if file is not None and file.content_hash else stamp


def size_in(stamp: str) -> int:
    """-1 unless this is the stamp of a file."""
    size, is_file, _ = stamp.partition(":")
    return int(size) if is_file else -1


def mtime_ns_in(stamp: str) -> int:
    return int(stamp.split(":")[1])


def guard_of(path: str, stamp: str) -> bytes:
    """A short name for this version of a file."""
    return hashlib.sha256(os.fsencode(f"{project(STATUS, stamp)} {path}")).digest()[:GUARD_BYTES]


def of_listing(folder: str, added: Collection[str] = (), removed: Collection[str] = ()) -> str:
    try:
        names = set(os.listdir(folder))
    except (OSError, ValueError):
        if not added:
            return MISSING
        names = set()
    return _hash(os.fsencode("/".join(sorted(names.union(added).difference(removed)))))


def of_tree(root: str, assumed: Mapping[str, str]) -> str:
    """The stamp of all files below a folder, if those in `assumed` had that status."""
    files = dict(_walk(root))
    for path, found in assumed.items():
        if path.startswith(f"{root}/"):
            name = os.path.relpath(path, root)
            files.pop(name, None)
            if found not in (MISSING, FOLDER):
                files[name] = found
    return _hash(os.fsencode(repr(sorted(files.items()))))


def of_source(text: str) -> str:
    return _hash(text.encode(errors="surrogatepass"))


def of_source_file(path: str) -> str:
    if (data := read_bytes(path)) is None:
        return MISSING
    try:
        return of_source(importlib.util.decode_source(data))
    except (SyntaxError, ValueError):
        return _hash(data)


def read_bytes(path: str, offset: int = 0, count: int = -1) -> bytes | None:
    """`None` if the file cannot be read."""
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
    return MISSING if sample is None or len(sample) < count else f"{size}:{_hash(sample)}"


def _walk(root: str) -> Iterator[tuple[str, str]]:
    for parent, _, names in os.walk(root):
        yield from ((os.path.relpath(path, root), status(path)) for path in (os.path.join(parent, it) for it in names))


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]
