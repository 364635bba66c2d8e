"""Removes the files that an earlier attempt of `to_parquet(partition_on=...)` has written, and the last one has not.

A task writes one file for each of its keys, so with other rows it leaves some behind. Other writes may have files of
the same name in the data set. So each attempt first lists its files in a hidden *manifest*, whose path it adds to its
result. Dask's barrier gets the results of the last attempts, and compares their manifests with all others.

An attempt may have died before it replaced another write's file, and another write may have replaced the attempt's
file since. So a file is removed only if its time is between those of the manifest and of the attempt's end marker.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import json
import os
import posixpath
import sys
import uuid
from collections.abc import Callable, Iterable
from typing import Any, Final

import pandas as pd

from starling._dask_compat import patching
from starling._dask_compat.frames import ArrowDatasetEngine, hidden_folder
from starling._dask_compat.graphs import Task, TaskRef
from starling._frames.expressions import Expr
from starling._protocol.portable_functions import PortableFunction

_PROGRAM_TOKEN: Final = uuid.uuid4().hex
"""Another program may write other rows by an equal expression."""
_NULL_NAME: Final = "__HIVE_DEFAULT_PARTITION__"
_END_SUFFIX: Final = ".end"


def write_task(original: Callable[..., Any], expr: Expr, name: Any, index: int) -> Any:
    """Wraps `ToParquetData._task`."""
    if (folder := manifest_folder(expr)) is None:
        return original(expr, name, index)
    return Task(name, write_partition, expr.io_func, TaskRef((expr.frame._name, index)), index, folder)


def barrier_layer(original: Callable[..., Any], expr: Expr) -> Any:
    """Wraps `ToParquetBarrier._layer`."""
    tasks, key = original(expr), (expr._name, 0)
    if manifest_folder(expr) is None:
        return tasks
    return tasks | {key: (functools.partial(_finish_write, expr.fs, expr.path), expr.frame.__dask_keys__(), tasks[key])}


def manifest_folder(expr: Expr) -> str | None:
    """It stays the same if `compute` starts over. None if the write needs no manifests."""
    is_patched = not (patching.find_problem("parquet_task") or patching.find_problem("parquet_barrier"))
    if not (expr.partition_on and expr.engine is ArrowDatasetEngine and is_patched):
        return None
    return hidden_folder(expr.path, _PROGRAM_TOKEN, os.getpid(), expr._name)


@PortableFunction
def write_partition(write: Any, frame: pd.DataFrame, partition: int, folder: str) -> list[Any]:
    """Calls the function of Dask's `to_parquet`, after it has written the manifest."""
    columns = [frame[name] for name in write.partition_on]
    subfolders = []
    for keys, _ in frame[[]].groupby(columns if columns[1:] else columns[0], dropna=False, observed=False):
        pairs = zip(write.partition_on, keys if isinstance(keys, tuple) else [keys], strict=False)
        subfolders.append("/".join(f"{name}={_NULL_NAME if pd.isna(key) else key}" for name, key in pairs))
    # The user's function may give another name at each call.
    write, chosen_name = copy.copy(write), file_name(write, partition)
    write.name_function = lambda _: chosen_name
    manifest = write_manifest(write, partition, folder, chosen_name, subfolders)
    try:
        return [*write(frame, (partition,)), manifest]
    finally:
        mark_end(write, manifest)


@PortableFunction
def file_name(write: Any, partition: int) -> str:
    number = partition + write.i_offset
    return f"part.{number}.parquet" if write.name_function is None else str(write.name_function(number))


@PortableFunction
def write_manifest(write: Any, partition: int, folder: str, name: str, subfolders: Iterable[str]) -> str:
    """Begins an attempt that writes a file of this name to each subfolder. Returns the manifest's path."""
    path = f"{folder}/{partition}-{uuid.uuid4().hex}"
    write.fs.mkdirs(folder, exist_ok=True)
    with write.fs.open(path, "wb") as file:
        file.write(json.dumps([f"{subfolder}/{name}" for subfolder in subfolders]).encode())
    return path


@PortableFunction
def mark_end(write: Any, manifest: str) -> None:
    """Ends an attempt. The barrier may already have removed the folder, if another attempt was faster."""
    with contextlib.suppress(OSError), write.fs.open(manifest + _END_SUFFIX, "wb"):
        pass


@PortableFunction
def _finish_write(files: Any, root: str, results: list[list[Any]], barrier_result: Any) -> Any:
    current = {partition: result[-1] for partition, result in enumerate(results) if result and type(result[-1]) is str}
    doubtful: set[str] = set()
    for folder in {posixpath.dirname(path) for path in current.values()}:
        files.invalidate_cache(folder)
        try:
            names = [posixpath.basename(path) for path in files.ls(folder, detail=False)]
        except (FileNotFoundError, PermissionError):
            # Workers do not share a disk, or may only write.
            continue
        for name in names:
            number = name.partition("-")[0]
            last = current.get(int(number)) if number.isdigit() and not name.endswith(_END_SUFFIX) else None
            if last is not None and posixpath.basename(last) != name:
                doubtful.update(_remove_stale_files(files, root, f"{folder}/{name}", last))
        with contextlib.suppress(OSError):
            files.rm(folder, recursive=True)
    if remaining := sorted(filter(files.exists, doubtful)):
        # Every release exports this function.
        sys.modules["starling"].warn(
            f"to_parquet has kept {len(remaining)} files that may be of an earlier attempt or of another write, such "
            f"as {remaining[0]}: check that the data set has no row twice",
            RuntimeWarning,
        )
    return barrier_result


@PortableFunction
def _remove_stale_files(files: Any, root: str, earlier: str, last: str) -> list[str]:
    """Removes the files that were written during the earlier attempt. Returns the others that only it has listed."""
    try:
        stale = set(json.loads(files.cat_file(earlier))) - set(json.loads(files.cat_file(last)))
    except (FileNotFoundError, ValueError):
        # An attempt that has not completed its manifest has written nothing.
        return []
    if not stale:
        return []
    start = _modification_time(files, earlier)
    end = _modification_time(files, earlier + _END_SUFFIX) or _modification_time(files, last)
    doubtful = []
    for path in (f"{root.rstrip('/')}/{name}" for name in stale):
        time = _modification_time(files, path)
        if start and end and time and start <= time <= end:
            with contextlib.suppress(FileNotFoundError):
                files.rm_file(path)
        else:
            doubtful.append(path)
    return doubtful


@PortableFunction
def _modification_time(files: Any, path: str) -> Any:
    """None if the file is absent, or its file system has no times."""
    # The times in a cached listing may have another precision.
    files.invalidate_cache(path)
    try:
        return files.modified(path)
    except (FileNotFoundError, NotImplementedError):
        return None
