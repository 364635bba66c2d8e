"""Writes the Parquet file of a partition that does not fit in memory. These functions run on workers.

Each slice goes to a file in a hidden folder. One task then copies their row groups, and removes the folder.
"""

from __future__ import annotations

import contextlib
import copy
import posixpath
from typing import Any

import pandas as pd
import pyarrow.parquet as pq

from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.stale_files import file_name, mark_end, write_manifest


@PortableFunction
def write_slice(write: Any, frame: pd.DataFrame, hidden: str, name: str) -> list[str]:
    """Calls the function of Dask's `to_parquet` for the folder `hidden`. Returns paths relative to that."""
    write = copy.copy(write)
    write.path, write.name_function, write.write_metadata_file = hidden, lambda _: name, True
    write.fs.mkdirs(hidden, exist_ok=True)
    metadata = write(frame, (0,))[0]["meta"]
    if not write.partition_on:
        return [name]
    groups = range(0 if metadata is None else metadata.num_row_groups)
    return list(dict.fromkeys(metadata.row_group(number).column(0).file_path for number in groups))


@PortableFunction
def combine_slices(write: Any, partition: int, hidden: str, manifests: str | None, *slices: list[str]) -> list[Any]:
    """Returns what Dask's function would for the whole partition. For the folder `manifests`, see `stale_files`."""
    name, files = file_name(write, partition), write.fs
    by_folder: dict[str, list[str]] = {}
    for path in (path for paths in slices for path in paths):
        by_folder.setdefault(posixpath.dirname(path), []).append(f"{hidden}/{path}")
    manifest = [] if manifests is None else [write_manifest(write, partition, manifests, name, by_folder)]
    collected: list[Any] = []
    try:
        for folder, paths in by_folder.items():
            files.mkdirs(posixpath.join(write.path, folder), exist_ok=True)
            collected.append(_copy_row_groups(write, paths, posixpath.join(folder, name)))
    finally:
        if manifest:
            mark_end(write, manifest[0])
    for paths in by_folder.values():
        files.rm(paths)
    # An object store has no folder left, or may refuse to list it.
    with contextlib.suppress(OSError):
        files.rm(hidden, recursive=True)
    for metadata in collected[1:]:
        collected[0].append_row_groups(metadata)
    if not write.write_metadata_file:
        return manifest
    result = {"meta": collected[0] if collected else None}
    return [result | {"schema": write.kwargs_pass["schema"]} if partition == 0 else result, *manifest]


@PortableFunction
def _copy_row_groups(write: Any, paths: list[str], relative_path: str) -> Any:
    files, collected = write.fs, list[Any]()
    for path in (path for path in paths if not files.exists(path)):
        raise FileNotFoundError(f"this worker does not find {path}: write to a folder that all workers share")
    of_dask = ("fmd", "index_cols", "schema", "custom_metadata", "row_group_size")
    options = {name: value for name, value in write.kwargs_pass.items() if name not in of_dask}
    with files.open(paths[0], "rb") as file:
        schema = pq.ParquetFile(file).schema_arrow
    with (
        files.open(files.sep.join([write.path, relative_path]), "wb") as output,
        pq.ParquetWriter(output, schema, metadata_collector=collected, **options) as writer,
    ):
        for path in paths:
            with files.open(path, "rb") as file:
                reader = pq.ParquetFile(file)
                for group in range(reader.num_row_groups if reader.metadata.num_rows else 0):
                    rows = reader.read_row_group(group, use_threads=False).cast(schema)
                    writer.write_table(rows, row_group_size=max(1, len(rows)))
    collected[0].set_file_path(relative_path)
    return collected[0]
