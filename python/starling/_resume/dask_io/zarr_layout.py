"""Maps Zarr's stores and arrays to their files."""

from __future__ import annotations

import itertools
import json
import numbers
import os
import posixpath
import sys
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from starling._resume.dask_io.location import Location

METADATA_FILES: Final = frozenset(("zarr.json", ".zarray", ".zattrs", ".zgroup", ".zmetadata"))
_OBSTORE_PROTOCOLS: Final = {"S3Store": "s3", "GCSStore": "gs", "AzureStore": "abfs"}


class ChunkSelection(NamedTuple):
    """The chunks that an index touches."""

    names: list[str]
    """The files of the chunks or shards, relative to the array."""
    are_whole: bool
    """True if the selection covers each of them entirely."""
    ranges: list[Any]
    """The selection on each axis, clipped to the array's shape. Fingerprints have this in place of the index."""


def is_zarr_array(value: Any) -> bool:
    # This avoids importing Zarr. Nothing is an instance of the empty tuple.
    array_class = getattr(sys.modules.get("zarr"), "Array", ())
    return isinstance(value, array_class)


def is_supported() -> bool:
    """False for zarr 2, whose writes are never skipped."""
    import zarr  # type: ignore[import-not-found, unused-ignore]

    return hasattr(zarr, "AsyncArray")


def is_metadata(name: str) -> bool:
    return posixpath.basename(name) in METADATA_FILES


def locate_store(store: Any, storage_options: Mapping[str, Any] | None = None) -> Location | None:
    """Returns the folder of a store, or None if its class is unknown or its chunks are not files of their own."""
    if isinstance(store, (str, os.PathLike)):
        if str(store).endswith(".zip"):
            return None
        return Location.parse(store, storage_options)
    match type(store).__name__:
        case "StorePath":
            root = locate_store(store.store)
            return None if root is None else root.join(store.path)
        case "LocalStore":
            return Location.of(store.root)
        case "FSMap":
            return Location.of(store.root, store.fs)
        case "FsspecStore" | "FSStore":
            return Location.of(store.path, store.fs)
        case "DirectoryStore":
            return Location.of(store.path)
        case "ObjectStore":
            return _locate_obstore(store.store, store.read_only)
    return None


def find_snapshot(array: Any) -> str | None:
    """Returns the id of the snapshot, if this is a read-only array of Icechunk without uncommitted changes.

    The id is random and a snapshot never changes, so it serves as the stamp of all chunks.
    """
    store: Any = getattr(array, "store", None)
    if type(store).__name__ != "IcechunkStore" or not store.read_only:
        return None
    if store.session.has_uncommitted_changes:
        return None
    return str(store.session.snapshot_id)


def locate_array(array: Any) -> Location | None:
    """Returns the folder of an array, or None unless it is one of zarr 3 with a file for each chunk."""
    return locate_store(array.store_path) if hasattr(array, "store_path") else None


def describe_array(array: Any) -> str:
    """Returns the metadata that decides what the bytes of a chunk mean, as JSON."""
    metadata = {**array.metadata.to_dict(), "shape": None, "attributes": None}
    return json.dumps(metadata, sort_keys=True, default=repr)


def select_chunks(array: Any, index: Any) -> ChunkSelection | None:
    """Returns the chunks that `array[index]` touches, or None unless the index consists of integers and slices."""
    if type(index) is not tuple:
        index = (index,)
    if len(index) > array.ndim or not all(isinstance(indexer, (slice, numbers.Integral)) for indexer in index):
        return None
    index += (slice(None),) * (array.ndim - len(index))
    # With sharding, a file holds a shard.
    file_shape = array.shards or array.chunks
    chunk_numbers_by_axis = []
    ranges: list[Any] = []
    are_whole = True
    for indexer, length, width in zip(index, array.shape, file_shape, strict=True):
        if isinstance(indexer, slice):
            ranges.append(indexer.indices(length))
        else:
            ranges.append(int(indexer))
            # The slice for -1 must end at None, and not at 0.
            indexer = slice(indexer, indexer + 1 or None)
        selected = range(length)[indexer]
        if not selected:
            return ChunkSelection([], True, [repr(index), array.shape])
        # The step may be negative.
        start = min(selected[0], selected[-1])
        stop = max(selected[0], selected[-1]) + 1
        chunk_numbers_by_axis.append(range(start // width, (stop - 1) // width + 1))
        is_contiguous = len(selected) == stop - start
        is_aligned = start % width == 0 and (stop % width == 0 or stop == length)
        are_whole &= is_contiguous and is_aligned
    coordinates = itertools.product(*chunk_numbers_by_axis)
    names = list(map(array.metadata.encode_chunk_key, coordinates))
    return ChunkSelection(names, are_whole, ranges)


def read_shape(array: Location) -> list[int] | None:
    """Returns the shape of the array in this folder, or None if there is no array."""
    try:
        _, metadata = read_array_metadata(array)
    except FileNotFoundError:
        return None
    shape: list[int] = json.loads(metadata)["shape"]
    return shape


def write_shape(file: Location, metadata: bytes, shape: list[int]) -> None:
    """Resizes an array by rewriting its metadata file. Unlike Zarr's `resize`, this keeps the chunks beyond the end."""
    resized = {**json.loads(metadata), "shape": shape}
    file.write(json.dumps(resized, indent=2).encode())


def read_array_metadata(array: Location) -> tuple[Location, bytes]:
    """Returns the metadata file of the array in this folder, and its contents. Raises `FileNotFoundError` if none."""
    for name in ("zarr.json", ".zarray"):
        file = array.join(name)
        content = file.read()
        # A group also has a `zarr.json`, but no shape.
        if content and "shape" in json.loads(content):
            return file, content
    raise FileNotFoundError(array.url)


def _locate_obstore(store: Any, is_read_only: bool) -> Location | None:
    """Returns None if the store cannot be listed, or if it is remote and may be written."""
    kind = type(store).__name__
    if kind == "LocalStore":
        return Location.of(store.prefix or "/")
    if kind not in _OBSTORE_PROTOCOLS or not is_read_only:
        return None
    bucket = store.config.get("bucket") or store.config.get("container_name")
    root = f"{bucket}/{store.prefix or ''}".rstrip("/")
    return Location(root, _ObstoreFiles(store, _OBSTORE_PROTOCOLS[kind], root))


class _ObstoreFiles:
    """Adapts a store of obstore to those methods of an fsspec file system that `Location` needs for stamps."""

    def __init__(self, store: Any, protocol: str, root: str) -> None:
        self._store = store
        self.protocol = protocol
        self._root = f"{root}/"

    def invalidate_cache(self, path: str | None = None) -> None:
        """Nothing is cached."""

    def info(self, path: str) -> dict[str, Any]:
        metadata = self._store.head(path.removeprefix(self._root))
        return _describe_object(metadata)

    def find(self, path: str, detail: bool) -> dict[str, dict[str, Any]]:
        prefix = f"{path}/".removeprefix(self._root)
        objects = self._store.list(prefix or None).collect()
        return {self._root + metadata["path"]: _describe_object(metadata) for metadata in objects}


def _describe_object(metadata: Any) -> dict[str, Any]:
    return {"type": "file", "size": metadata["size"], "etag": metadata["e_tag"], "mtime": metadata["last_modified"]}
