"""The folder of a journal, on a file system or in an object store. All failures are raised as `OSError`."""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import os
import shutil
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Final

from starling.errors import ResumeError

IS_FOLDER: Final = -1
"""Stands for the size of a subfolder in the result of `sizes`."""
_CONCURRENT_READS: Final = 256
_TRUST_VARIABLE: Final = "STARLING_TRUST_JOURNAL"


def open_folder(location: str | os.PathLike[str]) -> Folder:
    """Returns the folder at a path or URL. It need not exist."""
    text = os.fspath(location).removeprefix("file://").removeprefix("local://")
    if not text:
        raise ValueError("the folder of the journal is an empty string: pass a path or a URL")
    if "://" in text:
        return StoreFolder(text.rstrip("/"))
    return LocalFolder(os.path.abspath(os.path.expanduser(text)))


class LocalFolder:
    """A folder that is mounted on this machine."""

    def __init__(self, location: str) -> None:
        self.location = location

    def child(self, name: str) -> Folder:
        return LocalFolder(self.path(name))

    def path(self, name: str) -> str:
        return os.path.join(self.location, name)

    def create(self) -> None:
        """Creates the folder if it is missing. Raises `ResumeError` if other users could put pickles into it."""
        os.makedirs(self.location, 0o700, exist_ok=True)
        if _is_writable_by_others(self.location) and os.environ.get(_TRUST_VARIABLE) != "1":
            raise ResumeError(
                f"other users can write to {self.location}, and a journal holds pickles, which can run code: use a "
                f"new folder, or one of your own after `chmod -R go-w`, or set {_TRUST_VARIABLE}=1 if you trust them"
            )

    def sizes(self) -> dict[str, int]:
        """Returns the size of each entry, by name. A missing folder is empty."""
        sizes = {}
        with contextlib.suppress(FileNotFoundError), os.scandir(self.location) as entries:
            for entry in entries:
                # Another process may remove the entry meanwhile.
                with contextlib.suppress(FileNotFoundError):
                    if entry.is_dir(follow_symlinks=False):
                        sizes[entry.name] = IS_FOLDER
                    else:
                        sizes[entry.name] = entry.stat(follow_symlinks=False).st_size
        return sizes

    def has(self, name: str) -> bool:
        try:
            os.stat(self.path(name))
        except (FileNotFoundError, NotADirectoryError):
            return False
        return True

    def read_all(self, names: Sequence[str]) -> Iterator[bytes | None]:
        """Yields the contents of each file, or `None` if it cannot be read."""
        for name in names:
            try:
                data = Path(self.location, name).read_bytes()
            except OSError:
                data = None
            yield data

    def read_pieces(self, name: str, offset: int, lengths: Sequence[int]) -> list[bytearray]:
        """Reads consecutive ranges of a file. The contents beyond its end are undefined."""
        pieces = [bytearray(length) for length in lengths]
        with open(self.path(name), "rb") as file:
            file.seek(offset)
            for piece in pieces:
                file.readinto(piece)
        return pieces

    def write(self, name: str, data: bytes, is_durable: bool = True) -> None:
        """Replaces a file atomically."""
        temporary = self.path(f"{name}.tmp")
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if is_durable:
                os.fsync(file.fileno())
        os.replace(temporary, self.path(name))

    def upload(self, name: str, source: IO[bytes]) -> None:
        """Writes a file of any size durably, and creates its folders."""
        os.makedirs(os.path.dirname(self.path(name)), exist_ok=True)
        with open(self.path(name), "wb") as file:
            shutil.copyfileobj(source, file)
            file.flush()
            os.fsync(file.fileno())

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.path(name))

    def remove_if_empty(self) -> None:
        with contextlib.suppress(OSError):
            os.rmdir(self.location)


def _is_writable_by_others(path: str) -> bool:
    """True if a user other than this one and root can write to a folder."""
    status = os.stat(path)
    if status.st_uid not in (0, os.geteuid()) or status.st_mode & stat.S_IWOTH:
        return True
    return bool(status.st_mode & stat.S_IWGRP) and _has_other_users(status.st_gid)


def _has_other_users(group_id: int) -> bool:
    """True if a group may have members other than this user and root.

    It is false for the group that many systems give to each user alone, and for the `fsGroup` of a container.
    """
    import grp
    import pwd

    user_id = os.geteuid()
    users = pwd.getpwall()
    # In a container, the user and the group may have no entries.
    own_name = None
    with contextlib.suppress(KeyError):
        own_name = pwd.getpwuid(user_id).pw_name
    members = {user.pw_name for user in users if user.pw_gid == group_id}
    with contextlib.suppress(KeyError):
        group = grp.getgrgid(group_id)
        members.update(group.gr_mem)
        # A directory service that does not list its users may have any number of them in a group.
        is_unlisted = own_name is not None and all(user.pw_uid != user_id for user in users)
        if is_unlisted and group.gr_name != own_name:
            return True
    return bool(members - {own_name, "root"})


class StoreFolder:
    """A prefix in an object store, with the methods of :class:`LocalFolder`. Each process has its own credentials."""

    def __init__(self, location: str) -> None:
        self.location = location

    @contextlib.contextmanager
    def _connect(self) -> Iterator[tuple[Any, str]]:
        """Yields the fsspec file system and the prefix, and converts all errors of the block to `OSError`."""
        try:
            import fsspec

            store, prefix = fsspec.core.url_to_fs(self.location)
            store.invalidate_cache(prefix)
            yield store, prefix
        except OSError:
            raise
        except Exception as error:
            # The libraries of the clouds have exceptions of their own.
            raise OSError(f"{type(error).__name__}: {error}") from error

    def child(self, name: str) -> Folder:
        return StoreFolder(f"{self.location}/{name}")

    def create(self) -> None:
        """A prefix exists as soon as it has an object."""

    def sizes(self) -> dict[str, int]:
        sizes = {}
        with contextlib.suppress(FileNotFoundError), self._connect() as (store, prefix):
            for entry in store.ls(prefix, detail=True):
                name = entry["name"].rstrip("/").rpartition("/")[2]
                sizes[name] = entry["size"] if entry["type"] == "file" else IS_FOLDER
        return sizes

    def has(self, name: str) -> bool:
        with self._connect() as (store, prefix):
            try:
                # This uses `info`, because `exists` also returns false after any other error. It runs in an empty
                # context: in a task's context, it would wait at its host's gate behind uploads, which may themselves
                # be waiting for the journal.
                contextvars.Context().run(store.info, f"{prefix}/{name}")
            except FileNotFoundError:
                return False
        return True

    def read_all(self, names: Sequence[str]) -> Iterator[bytes | None]:
        for start in range(0, len(names), _CONCURRENT_READS):
            with self._connect() as (store, prefix):
                paths = [f"{prefix}/{name}" for name in names[start : start + _CONCURRENT_READS]]
                no_bounds = [None] * len(paths)
                results = store.cat_ranges(paths, no_bounds, no_bounds, on_error="return")
            for result in results:
                # The result for an unreadable file is an exception.
                yield result if isinstance(result, bytes) else None

    def read_pieces(self, name: str, offset: int, lengths: Sequence[int]) -> list[bytearray]:
        with self._connect() as (store, prefix):
            data = memoryview(store.cat_file(f"{prefix}/{name}", start=offset, end=offset + sum(lengths)))
        boundaries = itertools.accumulate(lengths, initial=0)
        return [bytearray(data[start:end]) for start, end in itertools.pairwise(boundaries)]

    def write(self, name: str, data: bytes, is_durable: bool = True) -> None:
        with self._connect() as (store, prefix):
            store.pipe_file(f"{prefix}/{name}", data)

    def upload(self, name: str, source: IO[bytes]) -> None:
        with self._connect() as (store, prefix), store.open(f"{prefix}/{name}", "wb") as file:
            shutil.copyfileobj(source, file)

    def remove(self, names: Iterable[str]) -> None:
        requested = set(names)
        if not requested:
            return
        # Some stores delete nothing if one of the objects is missing.
        present = requested & self.sizes().keys()
        if present:
            with contextlib.suppress(FileNotFoundError), self._connect() as (store, prefix):
                store.rm([f"{prefix}/{name}" for name in present])

    def remove_if_empty(self) -> None:
        """A prefix disappears with its last object."""


Folder = LocalFolder | StoreFolder
