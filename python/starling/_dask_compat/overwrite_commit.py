"""The commit of a staged overwrite: moves the new files to their usual names, and then removes the old ones.

An entry of the table is *old* if the listing at the call of `to_parquet` has it, and its *stamp* has not changed since.
So the commit keeps what the program has written in between.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import json
import os
import posixpath
import shutil
import unicodedata
import warnings
import zlib
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from fsspec.spec import AbstractBufferedFile

from starling._dask_compat.staged_names import FOLDER_PREFIX, SUFFIX
from starling._protocol.portable_functions import PortableFunction

if TYPE_CHECKING:
    from fsspec import AbstractFileSystem

METADATA_FILES: Final = ("_common_metadata", "_metadata")
_CONCURRENT_REQUESTS: Final = 16
_VERSION_FIELDS: Final = ("ETag", "etag", "generation")
_TIME_FIELDS: Final = ("mtime", "LastModified", "last_modified", "modificationTime", "modify", "created")
"""File systems name the fields of their listings freely. Each group is in the order of preference."""


def list_old_entries(files: AbstractFileSystem, is_local: bool, table: str) -> bytes:
    """The listing for :func:`commit`. It is encoded, so that neither hashing nor pickling has to walk it."""
    entries = _list_entries(files, is_local, table)
    # A worker commits, so a cached listing would mislead the program's next read.
    files.invalidate_cache()
    old = {name: stamp for name, stamp in entries.items() if not name.startswith(FOLDER_PREFIX)}
    return zlib.compress(json.dumps(old).encode())


@PortableFunction
def commit(files: AbstractFileSystem, is_local: bool, staging: str, names: list[str], old_entries: bytes) -> None:
    # Replaces the table's old entries by the staged files with these names.
    table = posixpath.dirname(staging)
    old = json.loads(zlib.decompress(old_entries))
    try:
        moved = _move_files(files, is_local, staging, names, old)
        try:
            _remove_old_entries(files, is_local, staging, moved, old)
        except Exception as error:
            raise OSError(
                f"to_parquet has moved all new files into {table}, but old ones may be left, and would be read with "
                f"them: write it again once this is solved: {error}"
            ) from error
    except (KeyboardInterrupt, SystemExit):
        warnings.warn(
            f"to_parquet was interrupted while it replaced the files of {table}, which may now mix old and new files: "
            "write it again",
            RuntimeWarning,
            stacklevel=1,
        )
        raise
    finally:
        files.invalidate_cache()


@PortableFunction
def _move_files(
    files: AbstractFileSystem, is_local: bool, staging: str, names: list[str], old: dict[str, str]
) -> set[str]:
    # Returns the final names.
    table = posixpath.dirname(staging)
    begun, moved = set(), set()

    def move(staged_name: str) -> None:
        name = staged_name.removesuffix(SUFFIX)
        if is_local:
            _move_on_disk(f"{staging}/{staged_name}", table, name)
        else:
            # Unlike a rename on a disk, this may have changed its destination when it fails.
            begun.add(name)
            _move_in_store(files, f"{staging}/{staged_name}", f"{table}/{name}")
        moved.add(name)

    try:
        # Readers trust `_metadata`, so there must be none while it would describe other files.
        if files.isfile(f"{table}/_metadata") and (
            "_metadata" in names or _list_entries(files, is_local, table).get("_metadata") == old.get("_metadata")
        ):
            files.rm_file(f"{table}/_metadata")
        data_names = [name for name in names if name not in METADATA_FILES]
        if is_local:
            for name in data_names:
                move(name)
        else:
            for folder in {posixpath.dirname(f"{table}/{name}") for name in data_names}:
                files.mkdirs(folder, exist_ok=True)
            map_concurrently(move, data_names)
        for name in filter(names.__contains__, METADATA_FILES):
            move(name)
    except Exception as error:
        if moved:
            state = "now mixes old and new files"
        elif begun:
            state = "may now have new or incomplete files among its old ones"
        else:
            state = "still has all its old data files"
        raise OSError(
            f"to_parquet has moved {len(moved)} of {len(names)} new files into {table}, which {state}: write it "
            f"again once this is solved: {error}"
        ) from error
    return moved


@PortableFunction
def _move_on_disk(source: str, table: str, name: str) -> None:
    # Like Dask's overwrite, this removes links within the table, and never changes what they point to.
    folder = table
    for part in name.split("/")[:-1]:
        folder = f"{folder}/{part}"
        if os.path.islink(folder) or os.path.isfile(folder):
            os.remove(folder)
        os.makedirs(folder, exist_ok=True)
    path = f"{table}/{name}"
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    inherit_permissions(source, path)
    os.replace(source, path)


@PortableFunction
def inherit_permissions(path: str, replaced: str) -> None:
    # Gives a new file the mode of the file that it will replace, and its owner and group as far as this process may.
    if not os.path.isfile(replaced):
        return
    old = os.stat(replaced)
    for owner in (old.st_uid, -1):
        with contextlib.suppress(OSError):
            os.chown(path, owner, old.st_gid)
            break
    new = os.stat(path)
    mode = old.st_mode & 0o777
    if new.st_gid != old.st_gid:
        # The members of the new group were "others" to the old file.
        mode = (mode & 0o707) | ((mode & 0o007) << 3)
    if mode != new.st_mode & 0o777:
        os.chmod(path, mode)


@PortableFunction
def _move_in_store(files: AbstractFileSystem, source: str, path: str) -> None:
    # The asynchronous file systems are object stores, which have no rename. Their staged files stay until the end, so
    # that the commit can be repeated.
    try:
        if files.async_impl:
            files.cp_file(source, path)
        else:
            files.mv(source, path)
    except (NotImplementedError, OSError):
        # Some servers cannot copy, and S3 needs further options to copy an object with a customer's key.
        with files.open(source, "rb") as staged, files.open(path, "wb") as file:
            try:
                shutil.copyfileobj(staged, file)
            except BaseException:
                if isinstance(file, AbstractBufferedFile):
                    # Closing the file would publish the part that was copied.
                    with contextlib.suppress(Exception):
                        file.discard()
                    file.closed = True
                raise


@PortableFunction
def _remove_old_entries(
    files: AbstractFileSystem, is_local: bool, staging: str, moved: set[str], old: dict[str, str]
) -> None:
    # Also removes the staging folders of this write and of failed ones.
    def remove(name: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            files.rm_file(f"{table}/{name}")

    table = posixpath.dirname(staging)
    present = _list_entries(files, is_local, table)
    # A file system that ignores case lists a new file under the spelling of an old file or folder.
    unlisted = {_fold_case(name): name for name in moved if name not in present}
    misspelled = {name: unlisted[_fold_case(name)] for name in present if _fold_case(name) in unlisted}
    outdated = [name for name in present if present[name] == old.get(name)]
    outdated = [name for name in outdated if name not in moved and name not in misspelled]
    staged = [name for name in present if name.startswith(FOLDER_PREFIX)]

    if is_local:
        for name in [*outdated, *staged]:
            _remove_on_disk(f"{table}/{name}", present[name])
    else:
        map_concurrently(remove, outdated)
        map_concurrently(remove, staged)
        # Some stores have real folders.
        with contextlib.suppress(OSError):
            files.rm(staging, recursive=True)

    for listed_name, name in misspelled.items():
        if not is_local:
            raise OSError(f"its file system has stored {name} as {listed_name}: remove that folder or file")
        _correct_spelling(table, listed_name, name)


@PortableFunction
def _remove_on_disk(path: str, stamp: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        if path.endswith("/"):
            if not os.listdir(path) and not os.path.ismount(path):
                os.rmdir(path)
        # Another write of the same computation may have replaced the file since the listing.
        elif _stamp_on_disk(os.lstat(path)) == stamp:
            os.remove(path)


@PortableFunction
def _fold_case(name: str) -> str:
    return unicodedata.normalize("NFC", name).casefold()


@PortableFunction
def _correct_spelling(table: str, listed_name: str, name: str) -> None:
    # Readers take the values of partitions from the names of their folders.
    folder = table
    for listed_part, part in zip(listed_name.split("/"), name.split("/"), strict=True):
        if listed_part != part and part not in os.listdir(folder):
            os.rename(f"{folder}/{listed_part}", f"{folder}/{part}")
        folder = f"{folder}/{part}"


@PortableFunction
def _list_entries(files: AbstractFileSystem, is_local: bool, table: str) -> dict[str, str]:
    # The stamp of each entry, by its path within the table.
    if is_local:
        return _list_on_disk(table, "")
    files.invalidate_cache()
    entries = {}
    for path, info in files.find(table, detail=True).items():
        version = next(filter(None, map(info.get, _VERSION_FIELDS)), None)
        modified = next(filter(None, map(info.get, _TIME_FIELDS)), None)
        if name := relative_name(path, table):
            entries[name] = f"{info.get('size')} {version} {modified}"
    return entries


@PortableFunction
def _list_on_disk(folder: str, prefix: str) -> dict[str, str]:
    # `prefix` is the folder's path within the table. A subfolder has a final slash, and follows its contents.
    entries = {}
    for entry in list(os.scandir(folder)):
        if entry.name == "lost+found" and os.path.ismount(folder):
            continue
        name = prefix + entry.name
        # Other writes may be renaming their files.
        with contextlib.suppress(FileNotFoundError):
            if entry.is_dir(follow_symlinks=False):
                name += "/"
                entries.update(_list_on_disk(entry.path, name))
            entries[name] = _stamp_on_disk(entry.stat(follow_symlinks=False))
    return entries


@PortableFunction
def _stamp_on_disk(status: os.stat_result) -> str:
    # The number of the inode may differ between the machines that mount a disk.
    return f"{status.st_size} {status.st_mtime_ns}"


@PortableFunction
def relative_name(path: str, folder: str) -> str:
    # A listing may spell the beginning of a path differently, such as without its first slash.
    _, found, rest = path.partition(folder.lstrip("/"))
    if not found:
        raise OSError(f"the listing of {folder} has {path}, which is not within it")
    return rest.lstrip("/")


@PortableFunction
def map_concurrently(function: Callable[[str], Any], items: Iterable[str]) -> list[Any]:
    with concurrent.futures.ThreadPoolExecutor(_CONCURRENT_REQUESTS) as pool:
        return list(pool.map(function, items))
