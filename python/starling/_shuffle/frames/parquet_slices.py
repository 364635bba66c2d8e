"""Writes the Parquet file of a partition that does not fit in memory. These functions run on workers.

Each slice of the partition goes to a file in a hidden folder. One task then copies their row groups into the final
file, and removes the folder. With `partition_on`, there is such a file in the subfolder of each key.

The parameter `write` is the callable with which Dask's `to_parquet` writes a partition. It holds the options. The
parameter `hidden` is the path of the hidden folder.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import posixpath
from typing import Any, Final

import pandas as pd
import pyarrow.parquet as pq

from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.stale_files import PartitionWriter, file_name, mark_end, write_manifest

_NON_WRITER_OPTIONS: Final = ("fmd", "index_cols", "schema", "custom_metadata", "row_group_size")
"""The options in `write.kwargs_pass` that are not for the constructor of `ParquetWriter`."""


@PortableFunction
def write_slice(write: PartitionWriter, frame: pd.DataFrame, hidden: str, name: str) -> list[str]:
    # Writes one slice to the folder `hidden`, under this file name. Returns the files' paths relative to that folder.
    write = copy.copy(write)
    write.path = hidden
    write.name_function = lambda _: name
    # This makes Dask return the metadata, which has the paths. The metadata file itself is written by another task.
    write.write_metadata_file = True
    write.fs.mkdirs(hidden, exist_ok=True)
    metadata = write(frame, (0,))[0]["meta"]
    if not write.partition_on:
        return [name]
    if metadata is None:
        return []
    paths = [metadata.row_group(number).column(0).file_path for number in range(metadata.num_row_groups)]
    return list(dict.fromkeys(paths))


@PortableFunction
def combine_slices(
    write: PartitionWriter, partition: int, hidden: str, manifests: str | None, *slices: list[str]
) -> list[Any]:
    # Combines the files that `write_slice` has returned. The result is what `write` would return for the whole
    # partition.
    #
    # `manifests` is the path of a folder, or None. If it is given, this task first writes a manifest there, which lists
    # the files that it will write, and appends the manifest's path to its result. `stale_files.py` explains why.
    name = file_name(write, partition)
    filesystem = write.fs
    paths_by_subfolder: dict[str, list[str]] = {}
    for path in itertools.chain(*slices):
        paths_by_subfolder.setdefault(posixpath.dirname(path), []).append(f"{hidden}/{path}")

    manifest = None
    if manifests is not None:
        manifest = write_manifest(write, partition, manifests, name, paths_by_subfolder)
    file_metadata = []
    try:
        for subfolder, paths in paths_by_subfolder.items():
            filesystem.mkdirs(posixpath.join(write.path, subfolder), exist_ok=True)
            file_metadata.append(_copy_row_groups(write, paths, posixpath.join(subfolder, name)))
    finally:
        if manifest is not None:
            mark_end(write, manifest)

    for paths in paths_by_subfolder.values():
        filesystem.rm(paths)
    # In an object store, the folder has disappeared with its last file. The store may also deny listing it.
    with contextlib.suppress(OSError):
        filesystem.rm(hidden, recursive=True)

    for metadata in file_metadata[1:]:
        file_metadata[0].append_row_groups(metadata)
    result: list[Any] = []
    if write.write_metadata_file:
        entry = {"meta": file_metadata[0] if file_metadata else None}
        if partition == 0:
            entry["schema"] = write.kwargs_pass["schema"]
        result.append(entry)
    if manifest is not None:
        result.append(manifest)
    return result


@PortableFunction
def _copy_row_groups(write: PartitionWriter, paths: list[str], relative_path: str) -> pq.FileMetaData:
    # Copies the files into one file of the data set, one row group at a time. Returns the new file's metadata.
    filesystem = write.fs
    for path in paths:
        if not filesystem.exists(path):
            raise FileNotFoundError(f"this worker does not find {path}: write to a folder that all workers share")
    options = {name: value for name, value in write.kwargs_pass.items() if name not in _NON_WRITER_OPTIONS}
    with filesystem.open(paths[0], "rb") as file:
        schema = pq.ParquetFile(file).schema_arrow
    collector: list[pq.FileMetaData] = []
    with (
        filesystem.open(filesystem.sep.join([write.path, relative_path]), "wb") as output,
        pq.ParquetWriter(output, schema, metadata_collector=collector, **options) as writer,
    ):
        for path in paths:
            with filesystem.open(path, "rb") as file:
                reader = pq.ParquetFile(file)
                if not reader.metadata.num_rows:
                    continue
                for number in range(reader.num_row_groups):
                    rows = reader.read_row_group(number, use_threads=False).cast(schema)
                    writer.write_table(rows, row_group_size=max(1, len(rows)))
    metadata = collector[0]
    metadata.set_file_path(relative_path)
    return metadata
