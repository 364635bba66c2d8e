"""Files on a disk or in an object store, and their stamps."""

from __future__ import annotations

import contextlib
import os
import posixpath
import shutil
import stat
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import IO, Any, Final, NamedTuple, TypeAlias

from starling._resume.effects.copies import move_file
from starling._resume.observing.stamps import sync_file

Stamp: TypeAlias = tuple[int, int | str]
"""A file's size, and its modification time or ETag."""

_VERSION_FIELDS: Final = ("ETag", "etag", "generation", "mtime", "LastModified", "last_modified", "created", "CRC")
_OBJECT_STORES: Final = frozenset(("s3", "gs", "gcs", "abfs"))
_LOOKUPS_BEFORE_LISTING: Final = 8
_HIDDEN_SUFFIX: Final = ".starling-hidden"


class NoStampError(OSError):
    """The file system does not say whether a file has changed."""


class Location(NamedTuple):
    """A file or a folder. It has the credentials of its file system, so only its `url` may be stored."""

    path: str
    fs: Any = None
    """A synchronous file system of fsspec, or None for a local path, which is absolute."""

    @classmethod
    def of(cls, path: Any, fs: Any = None) -> Location:
        """Takes a path in a file system of fsspec or pyarrow."""
        fs = getattr(fs, "sync_fs", fs)
        if fs is not None and not hasattr(fs, "protocol"):
            from fsspec.implementations.arrow import ArrowFSWrapper

            fs = ArrowFSWrapper(fs)
        if fs is None or _protocol_of(fs) in ("file", "local"):
            return cls(os.path.abspath(os.fsdecode(path).removeprefix("file://")))
        if getattr(fs, "asynchronous", False):
            fs = type(fs)(*fs.storage_args, **{**fs.storage_options, "asynchronous": False})
        return cls(str(path).rstrip("/"), fs)

    @classmethod
    def parse(cls, url: Any, storage_options: Mapping[str, Any] | None = None) -> Location:
        if "://" not in (url := os.fsdecode(url)):
            return cls.of(os.path.expanduser(url))
        from fsspec.core import url_to_fs

        fs, path = url_to_fs(url, **(storage_options or {}))
        return cls.of(path, fs)

    @property
    def url(self) -> str:
        return self.path if self.fs is None or "://" in self.path else f"{_protocol_of(self.fs)}://{self.path}"

    @property
    def is_in_object_store(self) -> bool:
        return self.fs is not None and _protocol_of(self.fs) in _OBJECT_STORES

    def join(self, name: str | None) -> Location:
        return Location(posixpath.join(self.path, name), self.fs) if (name := (name or "").strip("/")) else self

    def split(self) -> tuple[Location, str]:
        parent, name = posixpath.split(self.path)
        return Location(parent, self.fs), name

    def stamp(self) -> Stamp | None:
        """None unless this is a regular file."""
        try:
            if self.fs is None:
                return _local_stamp(os.stat(self.path))
            self.fs.invalidate_cache(self.path)
            return _remote_stamp(self.fs.info(self.path))
        except (FileNotFoundError, NotADirectoryError):
            return None

    def modification_time(self) -> float | None:
        """None if the file is missing, or its file system has no times."""
        try:
            return os.path.getmtime(self.path) if self.fs is None else float(self.fs.modified(self.path).timestamp())
        except (FileNotFoundError, NotImplementedError):
            return None

    def walk(self) -> Iterator[tuple[str, Stamp]]:
        """The relative names and the stamps of all files below this folder."""
        if self.fs is None:
            yield from _walk_local(self.path, "")
            return
        self.fs.invalidate_cache()
        with contextlib.suppress(FileNotFoundError):
            for path, info in self.fs.find(self.path, detail=True).items():
                if path.startswith(f"{self.path}/") and (stamp := _remote_stamp(info)):
                    yield path[len(self.path) + 1 :], stamp

    def read(self) -> bytes | None:
        """None if the file is missing."""
        try:
            if self.fs is not None:
                self.fs.invalidate_cache(self.path)
            with self.open("rb") as file:
                content: bytes = file.read()
        except (FileNotFoundError, NotADirectoryError):
            return None
        return content

    def write(self, content: bytes) -> None:
        """Replaces the file atomically."""
        if self.fs is not None:
            self.fs.pipe_file(self.path, content)
            return
        with open(temporary := f"{self.path}.partial", "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, self.path)

    def remove_files(self, names: Iterable[str]) -> None:
        """Removes those of these files in the folder that exist."""
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                (os.remove if self.fs is None else self.fs.rm_file)(self.join(name).path)
            # An empty folder would look like a partition or a group.
            with contextlib.suppress(OSError):
                while self.fs is None and (name := posixpath.dirname(name)):
                    os.rmdir(self.join(name).path)

    def open(self, mode: str) -> IO[bytes]:
        file: IO[bytes] = (open if self.fs is None else self.fs.open)(self.path, mode)
        return file

    def move_to(self, destination: Location) -> None:
        """Only between local paths does the file keep its stamp for sure."""
        if self.fs is None and destination.fs is None:
            move_file(self.path, destination.path)
            return
        if self.fs is not None and self.fs == destination.fs:
            self.fs.cp_file(self.path, destination.path)
        else:
            self._copy_to(destination)
        (os.remove if self.fs is None else self.fs.rm_file)(self.path)

    def _copy_to(self, destination: Location) -> None:
        """A kill must not leave a part of the file under its name. An object appears only when it is complete."""
        if destination.fs is not None:
            with self.open("rb") as source, destination.open("wb") as copy:
                shutil.copyfileobj(source, copy)
            return
        os.makedirs(os.path.dirname(destination.path), exist_ok=True)
        temporary = f"{destination.path}.partial"
        self.fs.get_file(self.path, temporary)
        sync_file(temporary)
        os.replace(temporary, destination.path)

    def sync_and_stamp(self, names: Iterable[str]) -> dict[str, Stamp | None]:
        """The stamps of files in this folder, once their contents would survive a crash of the machine.

        Folders are not synced: a lost entry only makes the stamp differ.
        """
        stamps = {name: self.join(name).stamp() for name in names}
        for name in filter(stamps.get, stamps) if self.fs is None else ():
            sync_file(self.join(name).path)
        return stamps


class StampCache:
    """The stamps of one moment. It lists a folder of an object store instead of asking for many of its files."""

    def __init__(self) -> None:
        self._stamps: dict[tuple[str, str], Stamp | None] = {}
        self._listings: dict[str, dict[str, Stamp]] = {}
        self._lookups: Counter[str] = Counter()

    def stamp(self, folder: Location, name: str) -> Stamp | None:
        url = folder.url
        if url in self._listings or (folder.is_in_object_store and self._lookups[url] >= _LOOKUPS_BEFORE_LISTING):
            return self.listing(folder).get(name)
        if (url, name) not in self._stamps:
            self._lookups[url] += 1
            self._stamps[url, name] = folder.join(name).stamp()
        return self._stamps[url, name]

    def listing(self, folder: Location) -> dict[str, Stamp]:
        if folder.url not in self._listings:
            self._listings[folder.url] = dict(folder.walk())
        return self._listings[folder.url]


class _Submission(threading.local):
    """What is valid while one thread prepares one submission."""

    def __init__(self) -> None:
        self.stamps = StampCache()
        self.values: dict[Any, Any] = {}


submission: Final = _Submission()


def begin_submission() -> None:
    """Forgets the stamps of the previous one."""
    submission.stamps, submission.values = StampCache(), {}


def visible_name(name: str) -> str:
    """The name of a file that Starling 0.2 has hidden. Other names are returned unchanged."""
    if not name.endswith(_HIDDEN_SUFFIX):
        return name
    folder, base = posixpath.split(name)
    return posixpath.join(folder, base[1 : -len(_HIDDEN_SUFFIX)])


def _protocol_of(fs: Any) -> str:
    return fs.protocol if isinstance(fs.protocol, str) else fs.protocol[0]


def _local_stamp(status: os.stat_result) -> Stamp | None:
    return (status.st_size, status.st_mtime_ns) if stat.S_ISREG(status.st_mode) else None


def _remote_stamp(info: Mapping[str, Any]) -> Stamp | None:
    if info["type"] != "file":
        return None
    if (version := next(filter(None, map(info.get, _VERSION_FIELDS)), None)) is None:
        raise NoStampError("a file has neither an ETag nor a modification time")
    return info["size"], str(version).strip('"')


def _walk_local(folder: str, prefix: str) -> Iterator[tuple[str, Stamp]]:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                yield from _walk_local(entry.path, f"{prefix}{entry.name}/")
                continue
            # Another task may rename a file in the meantime.
            with contextlib.suppress(FileNotFoundError):
                if stamp := _local_stamp(entry.stat()):
                    yield prefix + entry.name, stamp
