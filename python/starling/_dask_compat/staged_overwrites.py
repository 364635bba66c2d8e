"""Makes `to_parquet(overwrite=True)` replace the old table only once the new one is complete.

The write gets a hidden *staging folder* within the table's folder as its path. Its files have a suffix there, since
Dask's reader also takes the `.parquet` files of hidden folders. The *commit*, in `overwrite_commit.py`, is the last
task of the write, or follows the engine's queries in the client.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import os
import posixpath
import stat
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pyarrow.fs
import pyarrow.parquet as pq
from fsspec.implementations.local import LocalFileSystem

from starling._dask_compat.expressions import import_private, is_missing
from starling._dask_compat.frames import ArrowDatasetEngine
from starling._dask_compat.overwrite_commit import (
    METADATA_FILES,
    commit,
    list_old_entries,
    map_concurrently,
    relative_name,
)
from starling._dask_compat.staged_names import FOLDER_PREFIX, SUFFIX
from starling._protocol.portable_functions import PortableFunction

if TYPE_CHECKING:
    from fsspec import AbstractFileSystem

_DASK_PARQUET: Final = "dask.dataframe.dask_expr.io.parquet"
_ReadParquet: Final = import_private(_DASK_PARQUET, "ReadParquet")
_read_plans: Final = import_private(_DASK_PARQUET, "_cached_plan")
_is_local: Final = import_private("dask.dataframe.io.utils", "_is_local_fs")

ContextFactory: TypeAlias = Callable[[], contextlib.AbstractContextManager[Any]]


@dataclasses.dataclass(frozen=True, repr=False)
class Overwrite:
    """Marks the expression of a staged write. It is its operand `fmd`, which Dask uses only for an append."""

    old_entries: bytes | None
    """None if an earlier run of a job has committed the write, which this run repeats under the final names."""
    context: ContextFactory = contextlib.nullcontext
    """The commit runs within this context."""


def can_stage(lazy_write: Any) -> bool:
    """False if only Dask can overwrite the folder. Raises `ValueError` for the folders that Dask refuses."""
    operand = lazy_write.expr.operand
    if operand("engine") is not ArrowDatasetEngine or is_missing(_ReadParquet) or is_missing(_is_local):
        return False
    table = operand("path").rstrip("/")
    for read in lazy_write.expr.find_operations(_ReadParquet):
        if f"{str(read.path).rstrip('/')}/".startswith(f"{table}/"):
            raise ValueError("Cannot overwrite a path that you are reading from in the same task graph.")
    if _is_local(operand("fs")) and os.path.realpath(table or "/") == os.path.realpath("."):
        raise ValueError("Cannot clear the contents of the current working directory!")
    return True


def stage(lazy_write: Any, folder_name: str, context: ContextFactory = contextlib.nullcontext) -> Any:
    """Turns a lazy `to_parquet` without `overwrite` into one that replaces its folder's present contents."""
    operand = lazy_write.expr.operand
    files, table = operand("fs"), operand("path").rstrip("/")
    if not is_missing(_read_plans):
        _read_plans.clear()
    changes = {
        "path": f"{table}/{folder_name}",
        "name_function": functools.partial(_staged_name, operand("name_function") or "part.{}.parquet".format),
        "fmd": Overwrite(list_old_entries(files, bool(_is_local(files)), table), context),
    }
    return type(lazy_write)(lazy_write.expr.substitute_parameters(changes))


def keep_folder(lazy_write: Any) -> None:
    """Changes the stamp of a write's folder, so that the commit of an earlier call for its parent keeps it."""
    operand = lazy_write.expr.operand
    if not is_missing(_is_local) and _is_local(operand("fs")):
        with contextlib.suppress(OSError):
            os.utime(operand("path"))


def overwrite_of(write: Any) -> Overwrite | None:
    """Takes a `ToParquet`, or an expression to which Dask lowers it."""
    operand = write.operand("fmd")
    return operand if isinstance(operand, Overwrite) else None


def make_barrier(write: Any, overwrite: Overwrite) -> Callable[[list[list[Any]], None], None]:
    """The function of a write's last task. It takes the results of the partitions, and that of Dask's own barrier."""
    if overwrite.old_entries is None:
        return functools.partial(_finish_repeated_overwrite, write.fs, write.path, bool(write.write_metadata_file))
    arguments = write.fs, bool(_is_local(write.fs)), write.path, bool(write.partition_on)
    return functools.partial(_commit_partitions, *arguments, overwrite.old_entries, overwrite.context)


@PortableFunction
def discard(files: AbstractFileSystem, staging: str) -> None:
    # Removes the files of a failed write. The next overwrite removes any that stay.
    with contextlib.suppress(OSError):
        files.invalidate_cache(staging)
        files.rm(staging, recursive=True)


@PortableFunction
def _staged_name(name_function: Callable[[int], str], number: int) -> str:
    return f"{name_function(number)}{SUFFIX}"


@PortableFunction
def write_staged(write: Any, frame: Any, partition: int) -> Any:
    make_staging_folder(write.fs, write.path)
    write.fs.mkdirs(write.path, exist_ok=True)
    return write(frame, (partition,))


@PortableFunction
def make_staging_folder(files: AbstractFileSystem, path: str) -> None:
    # Does nothing unless the path is a staging folder on a disk. Each task calls this, since that folder exists only
    # while the write runs, and a lazy write may run several times.
    table, name = posixpath.split(path)
    is_on_disk = isinstance(files, LocalFileSystem) or isinstance(getattr(files, "fs", 0), pyarrow.fs.LocalFileSystem)
    if not (is_on_disk and name.startswith(FOLDER_PREFIX)) or os.path.isdir(path):
        return
    old_paths = []
    for folder, subfolders, names in os.walk(table):
        subfolders[:] = [name for name in subfolders if not name.startswith(".")]
        old_paths += [f"{folder}/{name}" for name in names if not name.startswith(".")]
    os.makedirs(path, folder_mode(old_paths), exist_ok=True)


@PortableFunction
def folder_mode(old_paths: Iterable[str]) -> int:
    # A folder with new files keeps out those who may not read a file that they will replace.
    mode = 0o777
    for path in old_paths:
        with contextlib.suppress(OSError):
            old_mode = os.stat(path).st_mode
            if not old_mode & stat.S_IROTH:
                mode &= 0o770 if old_mode & stat.S_IRGRP else 0o700
    return mode


@PortableFunction
def _commit_partitions(
    files: AbstractFileSystem,
    is_local: bool,
    staging: str,
    is_partitioned: bool,
    old_entries: bytes,
    context: ContextFactory,
    results: list[list[Any]],
    _: None,
) -> None:
    # Finds the files of the last attempt of each partition, and commits them if all are there.
    with context():
        files.invalidate_cache()
        found = {relative_name(path, staging) for path in files.find(staging)}
        if is_partitioned:
            names = _read_manifests(files, staging, results)
            if names and is_local:
                # The value of a partition may have doubled slashes.
                names = set(map(posixpath.normpath, names))
            is_complete = names is not None and names <= found
        else:
            names = {name for name in found if name.endswith(SUFFIX)}
            is_complete = len(names) == len(results)
        if names is None or not is_complete:
            raise OSError(
                f"to_parquet does not find exactly its new files in {staging}, and so leaves the table as it is: all "
                "workers must share that folder, and no other write may overwrite the table at the same time. If a "
                "worker was lost while it moved the files, the table may mix old and new ones: write it again"
            )
        if "_metadata" in found:
            _correct_metadata(files, staging, SUFFIX)
        commit(files, is_local, staging, [*sorted(names), *filter(found.__contains__, METADATA_FILES)], old_entries)


@PortableFunction
def _read_manifests(files: AbstractFileSystem, staging: str, results: list[list[Any]]) -> set[str] | None:
    # Each result ends with the path of a manifest, which lists the attempt's files. Returns None if one is lost. The
    # table may have moved since an earlier run of a job has saved the result.
    paths = [f"{staging}/{relative_name(result[-1], posixpath.basename(staging))}" for result in results]
    names = set()
    try:
        for manifest in map_concurrently(files.cat_file, paths):
            names.update(json.loads(manifest))
    except (FileNotFoundError, ValueError):
        # Otherwise each further run of a job would skip the tasks whose manifests are lost.
        discard(files, staging)
        return None
    return names


@PortableFunction
def _finish_repeated_overwrite(
    files: AbstractFileSystem, table: str, writes_metadata: bool, results: list[list[Any]], _: None
) -> None:
    # The saved results of the skipped tasks still have the staged names.
    files.invalidate_cache()
    if writes_metadata and files.isfile(f"{table}/_metadata"):
        _correct_metadata(files, table, "")


@PortableFunction
def _correct_metadata(files: AbstractFileSystem, folder: str, suffix: str) -> None:
    # Dask has listed the files under their staged names. PyArrow can change only the names of all row groups at once.
    # `suffix` is the one that the files have now.
    def read_footer(name: str) -> pq.FileMetaData:
        with files.open(f"{folder}/{name}", "rb") as file:
            return pq.read_metadata(file)

    listed = read_footer("_metadata")
    paths = [listed.row_group(number).column(0).file_path for number in range(listed.num_row_groups)]
    if not any(path.endswith(SUFFIX) for path in paths):
        return
    names = [path.removesuffix(SUFFIX) for path in dict.fromkeys(paths)]
    footers = map_concurrently(read_footer, [name + suffix for name in names])
    for name, footer in zip(names, footers, strict=True):
        footer.set_file_path(name)
    for footer in footers[1:]:
        footers[0].append_row_groups(footer)
    with files.open(f"{folder}/_metadata", "wb") as file:
        footers[0].write_metadata_file(file)
