"""Removes the files that an earlier attempt of `to_parquet(partition_on=...)` has written, and the last one has not.

A task writes one file for each of its keys, so with other rows it leaves some behind. Other writes may have files of
the same name in the data set. So each attempt first lists its files in a hidden *manifest*, whose path it adds to its
result. Dask's barrier gets the results of the last attempts, and compares their manifests with all others.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import os
import posixpath
import uuid
from collections.abc import Callable, Iterable
from typing import Any, Final

import pandas as pd

from starling._dask_compat import patching
from starling._dask_compat.frames import ArrowDatasetEngine
from starling._dask_compat.graphs import Task, TaskRef
from starling._frames.expressions import Expr
from starling._protocol.portable_functions import PortableFunction

_PROGRAM_TOKEN: Final = uuid.uuid4().hex
"""Another program may write other rows by an equal expression."""
_NULL_NAME: Final = "__HIVE_DEFAULT_PARTITION__"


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
    token = hashlib.blake2b(f"{_PROGRAM_TOKEN} {os.getpid()} {expr._name}".encode(), digest_size=16)
    return f"{expr.path.rstrip('/')}/.starling-{token.hexdigest()}"


@PortableFunction
def write_partition(write: Any, frame: pd.DataFrame, partition: int, folder: str) -> list[Any]:
    """Calls the function of Dask's `to_parquet`, after it has written the manifest."""
    columns = [frame[name] for name in write.partition_on]
    subfolders = []
    for keys, _ in frame[[]].groupby(columns if columns[1:] else columns[0], dropna=False, observed=False):
        pairs = zip(write.partition_on, keys if isinstance(keys, tuple) else [keys], strict=False)
        subfolders.append("/".join(f"{name}={_NULL_NAME if pd.isna(key) else key}" for name, key in pairs))
    manifest = write_manifest(write, partition, folder, subfolders)
    return [*write(frame, (partition,)), manifest]


@PortableFunction
def file_name(write: Any, partition: int) -> str:
    number = partition + write.i_offset
    return f"part.{number}.parquet" if write.name_function is None else str(write.name_function(number))


@PortableFunction
def write_manifest(write: Any, partition: int, folder: str, subfolders: Iterable[str]) -> str:
    """Returns its path, which is the same for attempts with the same files."""
    name = file_name(write, partition)
    content = json.dumps(sorted(f"{subfolder}/{name}" for subfolder in subfolders)).encode()
    path = f"{folder}/{partition}-{hashlib.blake2b(content, digest_size=16).hexdigest()}"
    write.fs.mkdirs(folder, exist_ok=True)
    with write.fs.open(path, "wb") as file:
        file.write(content)
    return path


@PortableFunction
def _finish_write(files: Any, root: str, results: list[list[Any]], barrier_result: Any) -> Any:
    current = {partition: result[-1] for partition, result in enumerate(results) if result and type(result[-1]) is str}
    for folder in {posixpath.dirname(path) for path in current.values()}:
        files.invalidate_cache(folder)
        try:
            names = [posixpath.basename(path) for path in files.ls(folder, detail=False)]
        except (FileNotFoundError, PermissionError):
            # Workers do not share a disk, or may only write.
            continue
        for name in names:
            number = name.partition("-")[0]
            last = current.get(int(number)) if number.isdigit() else None
            if last is not None and posixpath.basename(last) != name:
                _remove_stale_files(files, root, f"{folder}/{name}", last)
        with contextlib.suppress(OSError):
            files.rm(folder, recursive=True)
    return barrier_result


@PortableFunction
def _remove_stale_files(files: Any, root: str, earlier: str, last: str) -> None:
    try:
        stale = set(json.loads(files.cat_file(earlier))) - set(json.loads(files.cat_file(last)))
    except (FileNotFoundError, ValueError):
        # An attempt that has not completed its manifest has written nothing.
        return
    for path in stale:
        with contextlib.suppress(FileNotFoundError):
            files.rm_file(f"{root.rstrip('/')}/{path}")
