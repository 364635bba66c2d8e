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
"""A file's size, and its modification time or ETag. It is a plain tuple, since it is hashed into fingerprints."""

_VERSION_FIELDS: Final = ("ETag", "etag", "generation", "mtime", "LastModified", "last_modified", "created", "CRC")
"""The fields of fsspec's `info` that change with a file, in the order of preference. File systems name them freely."""
_OBJECT_STORES: Final = frozenset(("s3", "gs", "gcs", "abfs"))
_LOOKUPS_BEFORE_LISTING: Final = 8
"""Each lookup in an object store is a request, so after this many in one folder, a listing answers the rest."""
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
        """Returns the location of a path in a file system of fsspec or PyArrow."""
        # Zarr wraps a synchronous file system in an asynchronous one, which has the original in this attribute.
        fs = getattr(fs, "sync_fs", fs)
        if fs is not None and not hasattr(fs, "protocol"):
            from fsspec.implementations.arrow import ArrowFSWrapper

            fs = ArrowFSWrapper(fs)
        if fs is None or _protocol_of(fs) in ("file", "local"):
            local_path = os.fsdecode(path).removeprefix("file://")
            return cls(os.path.abspath(local_path))
        if getattr(fs, "asynchronous", False):
            options = {**fs.storage_options, "asynchronous": False}
            fs = type(fs)(*fs.storage_args, **options)
        return cls(str(path).rstrip("/"), fs)

    @classmethod
    def parse(cls, url: Any, storage_options: Mapping[str, Any] | None = None) -> Location:
        """Returns the location of a URL or a local path, as a user would give it."""
        url = os.fsdecode(url)
        if "://" not in url:
            return cls.of(os.path.expanduser(url))
        from fsspec.core import url_to_fs

        fs, path = url_to_fs(url, **(storage_options or {}))
        return cls.of(path, fs)

    @property
    def url(self) -> str:
        """The path with its protocol. A local path has none."""
        if self.fs is None or "://" in self.path:
            return self.path
        return f"{_protocol_of(self.fs)}://{self.path}"

    @property
    def is_in_object_store(self) -> bool:
        return self.fs is not None and _protocol_of(self.fs) in _OBJECT_STORES

    def join(self, name: str | None) -> Location:
        name = (name or "").strip("/")
        if not name:
            return self
        return Location(posixpath.join(self.path, name), self.fs)

    def split(self) -> tuple[Location, str]:
        parent, name = posixpath.split(self.path)
        return Location(parent, self.fs), name

    def stamp(self) -> Stamp | None:
        """Returns the present stamp, or None unless this is a regular file."""
        try:
            if self.fs is None:
                return _local_stamp(os.stat(self.path))
            self.fs.invalidate_cache(self.path)
            return _remote_stamp(self.fs.info(self.path))
        except (FileNotFoundError, NotADirectoryError):
            return None

    def modification_time(self) -> float | None:
        """Returns None if the file is missing, or if its file system has no times."""
        try:
            if self.fs is None:
                return os.path.getmtime(self.path)
            return float(self.fs.modified(self.path).timestamp())
        except (FileNotFoundError, NotImplementedError):
            return None

    def walk(self) -> Iterator[tuple[str, Stamp]]:
        """Yields the relative name and the stamp of each file below this folder."""
        if self.fs is None:
            yield from _walk_local(self.path, "")
            return
        self.fs.invalidate_cache()
        prefix = f"{self.path}/"
        with contextlib.suppress(FileNotFoundError):
            for path, info in self.fs.find(self.path, detail=True).items():
                if path.startswith(prefix) and (stamp := _remote_stamp(info)):
                    yield path.removeprefix(prefix), stamp

    def read(self) -> bytes | None:
        """Returns the contents, or None if the file is missing."""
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
        temporary = f"{self.path}.partial"
        with open(temporary, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, self.path)

    def remove_files(self, names: Iterable[str]) -> None:
        """Removes these files from this folder, if they exist, and the local subfolders that become empty."""
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                self.join(name)._remove()
            if self.fs is None:
                self._remove_empty_parents(name)

    def _remove(self) -> None:
        if self.fs is None:
            os.remove(self.path)
        else:
            self.fs.rm_file(self.path)

    def _remove_empty_parents(self, name: str) -> None:
        """An empty folder would look like a partition of Parquet, or a group of Zarr."""
        parent = posixpath.dirname(name)
        # `rmdir` fails at the first folder that is not empty.
        with contextlib.suppress(OSError):
            while parent:
                os.rmdir(self.join(parent).path)
                parent = posixpath.dirname(parent)

    def open(self, mode: str) -> IO[bytes]:
        open_file = open if self.fs is None else self.fs.open
        file: IO[bytes] = open_file(self.path, mode)
        return file

    def move_to(self, destination: Location) -> None:
        """Moves this file. Its stamp may change, unless both paths are local."""
        if self.fs is None and destination.fs is None:
            move_file(self.path, destination.path)
            return
        if self.fs is not None and self.fs == destination.fs:
            self.fs.cp_file(self.path, destination.path)
        else:
            self._copy_to(destination)
        self._remove()

    def _copy_to(self, destination: Location) -> None:
        """Copies this file atomically, so that a kill leaves no part of it under the destination's name."""
        if destination.fs is not None:
            # An object appears only when it is complete.
            with self.open("rb") as source, destination.open("wb") as copy:
                shutil.copyfileobj(source, copy)
            return
        os.makedirs(os.path.dirname(destination.path), exist_ok=True)
        temporary = f"{destination.path}.partial"
        self.fs.get_file(self.path, temporary)
        sync_file(temporary)
        os.replace(temporary, destination.path)

    def sync_and_stamp(self, names: Iterable[str]) -> dict[str, Stamp | None]:
        """Returns the stamps of files in this folder, once their contents would survive a crash of the machine.

        Folders are not synced: a lost entry only makes the stamp differ.
        """
        stamps = {name: self.join(name).stamp() for name in names}
        if self.fs is None:
            for name, stamp in stamps.items():
                if stamp is not None:
                    sync_file(self.join(name).path)
        return stamps


class StampCache:
    """Looks up each stamp only once. It lists a folder of an object store instead of asking for many of its files."""

    def __init__(self) -> None:
        self._stamps: dict[tuple[str, str], Stamp | None] = {}
        self._listings: dict[str, dict[str, Stamp]] = {}
        self._lookups: Counter[str] = Counter()

    def stamp(self, folder: Location, name: str) -> Stamp | None:
        url = folder.url
        if url in self._listings:
            return self._listings[url].get(name)
        if folder.is_in_object_store and self._lookups[url] >= _LOOKUPS_BEFORE_LISTING:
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
    """The caches that are valid while one thread prepares one submission."""

    def __init__(self) -> None:
        self.stamps = StampCache()
        self.values: dict[Any, Any] = {}
        """The cache of `read_rules.once_per_submission`."""


submission: Final = _Submission()


def begin_submission() -> None:
    """Clears the caches of this thread's previous submission."""
    submission.stamps = StampCache()
    submission.values = {}


def visible_name(name: str) -> str:
    """Returns the original name of a file that Starling 0.2 has hidden as `.NAME.starling-hidden`.

    Other names are returned unchanged.
    """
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
    for field in _VERSION_FIELDS:
        if version := info.get(field):
            # An ETag may come with or without quotes.
            return info["size"], str(version).strip('"')
    raise NoStampError("a file has neither an ETag nor a modification time")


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
