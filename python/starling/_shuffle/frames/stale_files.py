"""Removes the files that an earlier attempt of `to_parquet(partition_on=...)` has written, and the last one has not.

A task writes one file for each key among its rows. If it is repeated with other rows, some files of the first attempt
remain. The data set may also have files of the same names from other writes. So each attempt first lists its files in
a hidden *manifest*, whose path it appends to its result. Dask's barrier task gets the results of the last attempts, and
compares their manifests with all others.

An attempt may have died before it replaced another write's file, and another write may have replaced the attempt's
file since. So a file is removed only if it was modified between the manifest and the attempt's *end marker*.

A staged overwrite needs no such removal, since its commit takes only the files in the last manifests.
"""

from __future__ import annotations

import contextlib
import copy
import datetime
import functools
import json
import os
import posixpath
import sys
import uuid
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import pandas as pd

from starling._dask_compat import patching, staged_overwrites
from starling._dask_compat.frames import ArrowDatasetEngine, hidden_folder
from starling._dask_compat.graphs import Task, TaskRef
from starling._dask_compat.staged_names import is_staging_folder
from starling._dask_compat.staged_overwrites import make_staging_folder
from starling._frames.expressions import Expr
from starling._protocol.portable_functions import PortableFunction

if TYPE_CHECKING:
    from fsspec import AbstractFileSystem

    from starling._graph.graph import Key

PartitionWriter: TypeAlias = Any
"""Dask's `ToParquetFunctionWrapper`. It has the options of `to_parquet`, and `write(frame, (partition,))` writes."""

_PROGRAM_TOKEN: Final = uuid.uuid4().hex
"""Keeps the manifests of programs apart, since another program may write other rows by an equal expression."""
_NULL_NAME: Final = "__HIVE_DEFAULT_PARTITION__"
"""Stands for a missing key in the name of a subfolder."""
_END_SUFFIX: Final = ".end"
"""An end marker has the path of its manifest with this suffix."""


def write_task(original: Callable[..., Task], expr: Expr, name: Key, index: int) -> Task:
    """Wraps `ToParquetData._task`, so that the task of a partition also writes a manifest."""
    folder = manifest_folder(expr)
    rows = TaskRef((expr.frame._name, index))
    if folder is not None:
        return Task(name, write_partition, expr.io_func, rows, index, folder)
    if staged_overwrites.overwrite_of(expr):
        return Task(name, staged_overwrites.write_staged, expr.io_func, rows, index)
    return original(expr, name, index)


def barrier_layer(original: Callable[..., dict[Key, Any]], expr: Expr) -> dict[Key, Any]:
    """Wraps `ToParquetBarrier._layer`, so that the last task of the write also removes the stale files, or commits
    an overwrite."""
    key = (expr._name, 0)
    overwrite = staged_overwrites.overwrite_of(expr)
    # The marker of an overwrite must not reach Dask's task.
    plain = expr.substitute_parameters({"fmd": None}) if overwrite else expr
    tasks = dict(original(plain))
    task = tasks.pop((plain._name, 0))
    # Each of these is a task in Dask's tuple form, with the previous one nested in it.
    if manifest_folder(expr) is not None and not is_staging_folder(expr.path):
        task = (functools.partial(_finish_write, expr.fs, expr.path), expr.frame.__dask_keys__(), task)
    if overwrite:
        task = (staged_overwrites.make_barrier(expr, overwrite), expr.frame.__dask_keys__(), task)
    return tasks | {key: task}


def manifest_folder(expr: Expr) -> str | None:
    """Returns the folder for the manifests of a write, or None if it needs none.

    The folder stays the same if `compute` starts over, so that the new run finds the manifests of the failed one.
    """
    is_patched = not patching.find_problem("parquet_task") and not patching.find_problem("parquet_barrier")
    if not (expr.partition_on and expr.engine is ArrowDatasetEngine and is_patched):
        return None
    return hidden_folder(expr.path, _PROGRAM_TOKEN, os.getpid(), expr._name)


@PortableFunction
def write_partition(write: PartitionWriter, frame: pd.DataFrame, partition: int, folder: str) -> list[Any]:
    # Writes a manifest to the folder, and then the partition. Returns Dask's result and the manifest's path.
    columns = [frame[name] for name in write.partition_on]
    grouper = columns if len(columns) > 1 else columns[0]
    # This finds the subfolders as Dask will. The frame without columns keeps pandas from copying the rows.
    subfolders = []
    for keys, _ in frame[[]].groupby(grouper, dropna=False, observed=False):
        if not isinstance(keys, tuple):
            keys = (keys,)
        segments = []
        for name, key in zip(write.partition_on, keys, strict=False):
            segments.append(f"{name}={_NULL_NAME if pd.isna(key) else key}")
        subfolders.append("/".join(segments))

    # The user's function may give another name at each call, so it is called only once.
    chosen_name = file_name(write, partition)
    write = copy.copy(write)
    write.name_function = lambda _: chosen_name
    manifest = write_manifest(write, partition, folder, chosen_name, subfolders)
    try:
        return [*write(frame, (partition,)), manifest]
    finally:
        mark_end(write, manifest)


@PortableFunction
def file_name(write: PartitionWriter, partition: int) -> str:
    # Returns the name that Dask gives to the files of a partition. An append continues the numbers from `i_offset`.
    number = partition + write.i_offset
    if write.name_function is None:
        return f"part.{number}.parquet"
    return str(write.name_function(number))


@PortableFunction
def write_manifest(write: PartitionWriter, partition: int, folder: str, name: str, subfolders: Iterable[str]) -> str:
    # Begins an attempt that writes a file of this name to each subfolder. Returns the manifest's path.
    path = f"{folder}/{partition}-{uuid.uuid4().hex}"
    make_staging_folder(write.fs, write.path)
    write.fs.mkdirs(folder, exist_ok=True)
    with write.fs.open(path, "wb") as file:
        relative_paths = [f"{subfolder}/{name}" for subfolder in subfolders]
        file.write(json.dumps(relative_paths).encode())
    return path


@PortableFunction
def mark_end(write: PartitionWriter, manifest: str) -> None:
    # Ends an attempt with an empty file. If another attempt was faster, the barrier may have removed the folder.
    with contextlib.suppress(OSError), write.fs.open(manifest + _END_SUFFIX, "wb"):
        pass


@PortableFunction
def _finish_write(files: AbstractFileSystem, root: str, results: list[list[Any]], barrier_result: Any) -> Any:
    # Removes the stale files and all manifests, and passes on the result of Dask's barrier. `results` has the result of
    # each partition's last attempt.
    last_manifests = {}
    for partition, result in enumerate(results):
        if result and type(result[-1]) is str:
            last_manifests[partition] = result[-1]

    doubtful: set[str] = set()
    for folder in {posixpath.dirname(path) for path in last_manifests.values()}:
        files.invalidate_cache(folder)
        try:
            names = [posixpath.basename(path) for path in files.ls(folder, detail=False)]
        except (FileNotFoundError, PermissionError):
            # The workers do not share a disk, or have only the permission to write.
            continue
        for name in names:
            number = name.partition("-")[0]
            if not number.isdigit() or name.endswith(_END_SUFFIX):
                continue
            last = last_manifests.get(int(number))
            if last is not None and posixpath.basename(last) != name:
                doubtful.update(_remove_stale_files(files, root, f"{folder}/{name}", last))
        with contextlib.suppress(OSError):
            files.rm(folder, recursive=True)

    remaining = sorted(filter(files.exists, doubtful))
    if remaining:
        # No module may import the package's exports. Every release has this one.
        sys.modules["starling"].warn(
            f"to_parquet has kept {len(remaining)} files that may be of an earlier attempt or of another write, such "
            f"as {remaining[0]}: check that the data set has no row twice",
            RuntimeWarning,
        )
    return barrier_result


@PortableFunction
def _remove_stale_files(files: AbstractFileSystem, root: str, earlier: str, last: str) -> list[str]:
    # Removes the files that only the manifest `earlier` lists, if they were written during its attempt. Returns the
    # others among them, which may belong to another write.
    try:
        earlier_names = set(json.loads(files.cat_file(earlier)))
        last_names = set(json.loads(files.cat_file(last)))
    except (FileNotFoundError, ValueError):
        # An attempt that has not completed its manifest has written nothing.
        return []
    stale_names = earlier_names - last_names
    if not stale_names:
        return []
    start = _modification_time(files, earlier)
    # An attempt that has died has no end marker. It counts as lasting until the last attempt began.
    end = _modification_time(files, earlier + _END_SUFFIX) or _modification_time(files, last)
    doubtful = []
    for name in stale_names:
        path = f"{root.rstrip('/')}/{name}"
        modified = _modification_time(files, path)
        if start and end and modified and start <= modified <= end:
            with contextlib.suppress(FileNotFoundError):
                files.rm_file(path)
        else:
            doubtful.append(path)
    return doubtful


@PortableFunction
def _modification_time(files: AbstractFileSystem, path: str) -> datetime.datetime | None:
    # Returns None if the file is absent, or its file system has no times. The cache is bypassed, since the times in a
    # cached listing may have another precision.
    files.invalidate_cache(path)
    try:
        modified: datetime.datetime = files.modified(path)
    except (FileNotFoundError, NotImplementedError):
        return None
    return modified
