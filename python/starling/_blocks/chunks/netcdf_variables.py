"""Reads the compressed chunks of a netCDF4 variable. h5py finds them, and they are decoded outside of HDF5's lock."""

from __future__ import annotations

import contextlib
import importlib.util
import os
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from starling._blocks.chunks import codecs
from starling._blocks.chunks.grid import Box
from starling._blocks.decline import require
from starling._blocks.engine import library
from starling._dask_compat import block_functions, private_members

_DEFLATE: Final = 1
_SHUFFLE: Final = 2
_CHUNK_BYTES_MIN: Final = 16 * 1024
"""HDF5 loops over smaller chunks faster than Python does."""


class NetcdfChunks:
    def __init__(self, wrapper: Any) -> None:
        manager, group = block_functions.netcdf_location_of(wrapper.datastore)
        self._wrapper, self._path, self._group = wrapper, private_members.read_only_file_of(manager), group or ""
        require(type(manager).__name__ == "CachingFileManager", "the program has opened the file itself")
        require(isinstance(self._path, str) and os.path.isfile(self._path), "the file is not local and read-only")
        require(wrapper.dtype in library.TYPES, f"the variable has the dtype {wrapper.dtype}")
        require(importlib.util.find_spec("h5py"), "h5py is not installed")

    @contextlib.contextmanager
    def open(self) -> Iterator[tuple[Any, bool]]:
        """Yields h5py's dataset, and whether it is shuffled. Since h5py gets a file object, HDF5 neither locks the file
        nor shares it with xarray's handle."""
        import h5py

        wrapper, name = self._wrapper, self._wrapper.variable_name
        with open(self._path, "rb", buffering=0) as file:
            require(file.read(4) == b"\x89HDF", "the file is of netCDF3")
            with wrapper.datastore.lock, h5py.File(file, "r") as root:
                group = root[f"/{self._group}"]
                require(f"_nc4_non_coord_{name}" not in group, "the variable has the name of a dimension")
                dataset = group[name]
                require(
                    (dataset.shape, dataset.dtype) == (wrapper.shape, wrapper.dtype), "HDF5 has another shape or dtype"
                )
                properties = dataset.id.get_create_plist()
                filters = [properties.get_filter(at)[0] for at in range(properties.get_nfilters())]
                require(filters in ([_DEFLATE], [_SHUFFLE, _DEFLATE]), "the variable is not compressed by zlib alone")
                require(np.prod(dataset.chunks) * wrapper.dtype.itemsize >= _CHUNK_BYTES_MIN, "the chunks are small")
                yield dataset, _SHUFFLE in filters

    def read(self, index: Any) -> Any:
        with self.open() as (dataset, is_shuffled):
            box = Box(index, dataset.shape, dataset.chunks)
            # HDF5's cache serves the tasks that share a chunk.
            require(np.prod(box.shape) * 2 >= np.prod(box.chunks), "the block is a small part of a chunk")
            stored = {
                it.position: dataset.id.read_direct_chunk(tuple(np.multiply(it.position, box.chunks).tolist()))
                for it in box.pieces()
            }
        require(not any(skipped_filters for skipped_filters, _ in stored.values()), "a chunk has skipped a filter")
        planes = np.empty(box.chunks, self._wrapper.dtype) if is_shuffled else None

        def decode(position: tuple[int, ...], target: Any) -> None:
            codecs.decode("zlib", stored.pop(position)[1], target if planes is None else planes)
            if planes is not None:
                codecs.unshuffle(planes, target)

        return box.read(self._wrapper.dtype, decode)
