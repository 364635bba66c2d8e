"""Reads the compressed chunks of a netCDF4 variable. h5py finds them, and they are decoded outside of HDF5's lock."""

from __future__ import annotations

import contextlib
import importlib.util
import os
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks import codecs, first_blocks
from starling._blocks.chunks.grid import Box
from starling._blocks.decline import Declined, require
from starling._blocks.engine import library
from starling._dask_compat import block_functions, held_files, private_members

_DEFLATE: Final = 1
_SHUFFLE: Final = 2
_CHUNK_BYTES_MIN: Final = 16 * 1024
"""HDF5 loops over smaller chunks faster than Python does."""
_OWN_CHECK_CHUNKS_MIN: Final = 32
"""A variable with fewer shares its check with its like in the folder. `open_mfdataset` would read much of it twice."""


class NetcdfChunks:
    def __init__(self, wrapper: Any) -> None:
        self._wrapper = wrapper
        self._manager, group = block_functions.netcdf_location_of(wrapper.datastore)
        self._groups = [name for name in (group or "").split("/") if name]
        self._path = private_members.read_only_file_of(self._manager)
        require(type(self._manager).__name__ == "CachingFileManager", "the program has opened the file itself")
        require(isinstance(self._path, str) and os.path.isfile(self._path), "the file is not local and read-only")
        options = private_members.open_options_of(self._manager)
        require(not options.get("driver") and not options.get("diskless"), "the file is opened with another driver")
        require(wrapper.dtype in library.TYPES, f"the variable has the dtype {wrapper.dtype}")
        require(importlib.util.find_spec("h5py"), "h5py is not installed")

    def check_read(self, index: object) -> None:
        """Raises `Declined` for all that is known without reading a chunk."""
        with open(self._path, "rb", buffering=0) as file, self._open_dataset(file) as dataset:
            _is_shuffled(dataset)
            _box_of(dataset, index)

    def read(self, index: object) -> NDArray[Any]:
        file = held_files.open_same_file(self._manager)
        if file is None:
            raise Declined("xarray has the file open, and its path may name another one by now")
        with file, self._open_dataset(file) as dataset:
            is_shuffled = _is_shuffled(dataset)
            box = _box_of(dataset, index)
            is_large = dataset.size >= _OWN_CHECK_CHUNKS_MIN * np.prod(box.chunks)
            name = f"{dataset.name} in {self._path if is_large else os.path.dirname(self._path)}"
            layout = type(self._wrapper).__name__, dataset.dtype, box.chunks, is_shuffled
            check = first_blocks.check_of(name, layout)
            check.require_not_failed()
            stored = {piece.position: _read_chunk(dataset, box.origin_of(piece)) for piece in box.pieces()}
        planes = np.empty(box.chunks, self._wrapper.dtype) if is_shuffled else None

        def decode(position: tuple[int, ...], target: NDArray[Any]) -> None:
            codecs.decode("zlib", stored.pop(position), target if planes is None else planes)
            if planes is not None:
                codecs.unshuffle(planes, target)

        block: NDArray[Any] = box.read(self._wrapper.dtype, decode)
        first = next(box.pieces())
        check.compare(block.reshape(box.shape)[first.in_box], lambda: self._read_original(box.in_array(first)))
        return block

    def _read_original(self, selection: tuple[slice, ...]) -> object:
        from xarray.core.indexing import BasicIndexer

        return self._wrapper[BasicIndexer(selection)]

    @contextlib.contextmanager
    def _open_dataset(self, file: BinaryIO) -> Iterator[Any]:
        """Since h5py gets a file object, HDF5 neither locks the file nor shares it with xarray's handle."""
        import h5py

        wrapper = self._wrapper
        require(file.read(4) == b"\x89HDF", "the file is of netCDF3")
        with wrapper.datastore.lock, h5py.File(file, "r") as root:
            member = root
            for name in (*self._groups, wrapper.variable_name):
                require(f"_nc4_non_coord_{name}" not in member, "the variable has the name of a dimension")
                # h5py would look for the target of an external link in this file object. A soft link may lead to one.
                require(type(member.get(name, getlink=True)) is h5py.HardLink, "the variable is behind a link")
                member = member[name]
            require(member.shape == wrapper.shape, "HDF5 has another shape")
            # The dtype is that after HDF5's conversion, as of an integer with 12 bits.
            native_type = h5py.h5t.py_create(np.dtype(wrapper.dtype.str))
            require(member.id.get_type() == native_type, "HDF5 converts the stored type")
            yield member


def _is_shuffled(dataset: Any) -> bool:
    """Declines any filters but zlib, with or without a shuffle of whole elements."""
    properties = dataset.id.get_create_plist()
    filters = [properties.get_filter(number)[0] for number in range(properties.get_nfilters())]
    require(filters in ([_DEFLATE], [_SHUFFLE, _DEFLATE]), "the variable is not compressed by zlib alone")
    if _SHUFFLE in filters:
        _, parameters, _ = properties.get_filter_by_id(_SHUFFLE)
        require(parameters == (dataset.dtype.itemsize,), "the shuffle has another size of elements")
    return _SHUFFLE in filters


def _box_of(dataset: Any, index: object) -> Box:
    require(np.prod(dataset.chunks) * dataset.dtype.itemsize >= _CHUNK_BYTES_MIN, "the chunks are small")
    box = Box(index, dataset.shape, dataset.chunks)
    # HDF5's cache serves the tasks that share a chunk.
    require(np.prod(box.shape) * 2 >= np.prod(box.chunks), "the block is a small part of a chunk")
    return box


def _read_chunk(dataset: Any, origin: tuple[int, ...]) -> bytes:
    try:
        skipped_filters, data = dataset.id.read_direct_chunk(origin)
    except (OSError, RuntimeError):
        raise Declined("a chunk has not been written, or cannot be read") from None
    require(not skipped_filters, "a chunk has skipped a filter")
    return bytes(data)
