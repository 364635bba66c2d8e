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


class Chunks(NamedTuple):
    names: list[str]
    """The files of the chunks or shards, relative to the array."""
    are_whole: bool
    """True if the selection covers each of them entirely."""
    ranges: list[Any]
    """The selection on each axis, clipped to the array's shape."""


def is_zarr_array(value: Any) -> bool:
    return isinstance(value, getattr(sys.modules.get("zarr"), "Array", ()))


def is_supported() -> bool:
    """False for zarr 2, whose writes are never skipped."""
    import zarr  # type: ignore[import-not-found, unused-ignore]

    return hasattr(zarr, "AsyncArray")


def is_metadata(name: str) -> bool:
    return posixpath.basename(name) in METADATA_FILES


def locate_store(store: Any, storage_options: Mapping[str, Any] | None = None) -> Location | None:
    """None for a store that does not keep each chunk in a file of its own, or whose class is unknown."""
    if isinstance(store, (str, os.PathLike)):
        return None if str(store).endswith(".zip") else Location.parse(store, storage_options)
    match type(store).__name__:
        case "StorePath":
            return (root := locate_store(store.store)) and root.join(store.path)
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
    """For an array of Icechunk without uncommitted changes: the id of its snapshot, which is random and immutable."""
    store: Any = getattr(array, "store", None)
    if type(store).__name__ != "IcechunkStore" or not store.read_only:
        return None
    return None if store.session.has_uncommitted_changes else str(store.session.snapshot_id)


def locate_array(array: Any) -> Location | None:
    """None unless the array is one of zarr-python 3 with a file for each chunk."""
    return locate_store(array.store_path) if hasattr(array, "store_path") else None


def describe_array(array: Any) -> str:
    """Everything that decides what a chunk's bytes mean."""
    metadata = {**array.metadata.to_dict(), "shape": None, "attributes": None}
    return json.dumps(metadata, sort_keys=True, default=repr)


def select_chunks(array: Any, index: Any) -> Chunks | None:
    """The chunks that `array[index]` touches. None unless the index consists of integers and slices."""
    index = index if type(index) is tuple else (index,)
    if len(index) > array.ndim or not all(isinstance(it, (slice, numbers.Integral)) for it in index):
        return None
    axes, are_whole, ranges = [], True, []
    index += (slice(None),) * (array.ndim - len(index))
    for item, length, width in zip(index, array.shape, array.shards or array.chunks, strict=True):
        ranges.append(item.indices(length) if isinstance(item, slice) else int(item))
        if not isinstance(item, slice):
            item = slice(item, item + 1 or None)
        if not (selected := range(length)[item]):
            return Chunks([], True, [repr(index), array.shape])
        start, stop = min(selected[0], selected[-1]), max(selected[0], selected[-1]) + 1
        axes.append(range(start // width, (stop - 1) // width + 1))
        are_whole &= len(selected) == stop - start and start % width == 0 and (stop % width == 0 or stop == length)
    return Chunks(list(map(array.metadata.encode_chunk_key, itertools.product(*axes))), are_whole, ranges)


def read_shape(array: Location) -> list[int] | None:
    """None if there is no array."""
    try:
        shape: list[int] = json.loads(read_array_metadata(array)[1])["shape"]
    except FileNotFoundError:
        return None
    return shape


def write_shape(file: Location, metadata: bytes, shape: list[int]) -> None:
    """Resizes an array. Unlike Zarr, this keeps the chunks that fall outside."""
    file.write(json.dumps({**json.loads(metadata), "shape": shape}, indent=2).encode())


def read_array_metadata(array: Location) -> tuple[Location, bytes]:
    """The file, and its contents."""
    for file in map(array.join, ("zarr.json", ".zarray")):
        if (content := file.read()) and "shape" in json.loads(content):
            return file, content
    raise FileNotFoundError(array.url)


def _locate_obstore(store: Any, is_read_only: bool) -> Location | None:
    """None if the store cannot be listed, or is remote and may be written."""
    kind = type(store).__name__
    if kind == "LocalStore":
        return Location.of(store.prefix or "/")
    if kind not in _OBSTORE_PROTOCOLS or not is_read_only:
        return None
    bucket = store.config.get("bucket") or store.config.get("container_name")
    root = f"{bucket}/{store.prefix or ''}".rstrip("/")
    return Location(root, _ObstoreFiles(store, _OBSTORE_PROTOCOLS[kind], root))


class _ObstoreFiles:
    """The methods of fsspec by which a `Location` is stamped."""

    def __init__(self, store: Any, protocol: str, root: str) -> None:
        self._store, self.protocol, self._root = store, protocol, f"{root}/"

    def invalidate_cache(self, path: str | None = None) -> None:
        """Nothing is cached."""

    def info(self, path: str) -> dict[str, Any]:
        return _describe_object(self._store.head(path.removeprefix(self._root)))

    def find(self, path: str, detail: bool) -> dict[str, dict[str, Any]]:
        objects = self._store.list(f"{path}/".removeprefix(self._root) or None).collect()
        return {self._root + it["path"]: _describe_object(it) for it in objects}


def _describe_object(metadata: Any) -> dict[str, Any]:
    return {"type": "file", "size": metadata["size"], "etag": metadata["e_tag"], "mtime": metadata["last_modified"]}
