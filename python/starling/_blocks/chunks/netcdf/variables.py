"""Reads a variable from the bytes of its file. Only the search for its chunks takes HDF5's lock."""

from __future__ import annotations

import contextlib
import math
import os
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks import codecs, first_blocks
from starling._blocks.chunks.assembly import Assembly
from starling._blocks.chunks.grid import Box, count_chunks
from starling._blocks.chunks.netcdf import caches, classic, files, hdf5
from starling._blocks.chunks.netcdf.files import OpenFile
from starling._blocks.chunks.netcdf.layouts import Chunked, Layout
from starling._blocks.chunks.stored_bytes import ChunkExtent, InFile, RemoteObject, read_extents
from starling._blocks.decline import require
from starling._blocks.engine import library
from starling._blocks.positions import Part
from starling._dask_compat import hdf5_waits, stored_arrays
from starling._dask_compat.sources import class_name

_NETCDF4: Final = "xarray.NetCDF4ArrayWrapper"
_SCIPY: Final = "xarray.ScipyArrayWrapper"
WRAPPERS: Final = (_NETCDF4, _SCIPY, "xarray.H5NetCDFArrayWrapper")

_TINY_CHUNK_BYTES: Final = 2048
_TINY_CHUNKS_MAX: Final = 512
"""The library loops over tiny chunks faster than Python does. For more of them, that makes up for opening the file."""
_LOCAL_CHUNKS_MAX: Final = 256 * 1024
_REMOTE_CHUNKS_MAX: Final = 1024
"""Each process lists all chunks of a variable, which takes a request for about 64 of them."""
_OWN_CHECK_CHUNKS_MIN: Final = 32
_OWN_CHECK_BYTES_MIN: Final = 64 * 1024 * 1024
"""A variable with less shares its check with its like in the folder. A check opens the file and decodes a chunk, which
would double the work of `open_mfdataset`."""


class NetcdfChunks:
    def __init__(self, wrapper: Any) -> None:
        self._wrapper = wrapper
        self._manager, group = stored_arrays.netcdf_location_of(wrapper.datastore)
        self._names = (*filter(None, (group or "").split("/")), wrapper.variable_name)
        dtype = wrapper.dtype
        is_real = dtype.kind in "iuf" and dtype.newbyteorder("=") in library.TYPES and not dtype.metadata
        require(is_real, "the variable is not of real numbers")
        self.is_remote = files.is_remote(self._manager)

    def check_read(self, index: object, part: Part | None = None) -> Box:
        """Raises `Declined` for all that is known without reading a chunk."""
        with files.open_file(self._manager) as file:
            return _box_of(self._layout_in(file), index, part)

    def announce(self, index: object, part: Part | None = None) -> None:
        """Lets the task's fetcher request the chunks of a remote file ahead."""
        with files.open_file(self._manager) as file:
            layout = self._layout_in(file)
            box = _box_of(layout, index, part)
            if isinstance(file.content, RemoteObject) and not _caches_chunks(layout, box):
                file.content.expect([extent for extent in map(layout.extent_of, box.pieces()) if extent.size])

    def read(self, index: object, part: Part | None = None) -> NDArray[Any]:
        with files.open_file(self._manager) as file:
            layout = self._layout_in(file)
            box = _box_of(layout, index, part)
            check = self._check_of(file, layout)
            check.require_not_failed()
            assembly = Assembly(box, layout.encoding, self._wrapper.dtype)
            pieces = box.pieces()
            written = []
            for extent in map(layout.extent_of, pieces):
                if extent.size:
                    written.append(extent)
                else:
                    require(layout.fill_value is not None, "a chunk is missing, and there is no fill value")
                    assembly.fill(extent.piece, layout.fill_value)
            if _caches_chunks(layout, box):
                _decode_through_cache(file, layout, written, assembly)
            else:
                for extent, stored in read_extents(file.content, written):
                    assembly.decode(extent.piece, stored, layout.filters_of(extent.piece))
        if written or not check.has_begun:
            first = written[0].piece if written else pieces[0]
            ours = assembly.values[first.in_box]
            check.compare(ours, lambda: box.read_piece(first, self._read_original), is_conclusive=bool(written))
        return box.arrange(assembly.values)

    def _read_original(self, selection: tuple[slice, ...]) -> object:
        from xarray.core.indexing import BasicIndexer

        with self._entering_hdf5():
            return self._wrapper[BasicIndexer(selection)]

    def _entering_hdf5(self) -> contextlib.AbstractContextManager[None]:
        return hdf5_waits.without_collections() if self.is_remote else contextlib.nullcontext()

    def _check_of(self, file: OpenFile, layout: Layout) -> first_blocks.FirstBlockCheck:
        chunk_count = math.prod(count_chunks(layout.shape, layout.encoding.chunks))
        nbytes = chunk_count * layout.encoding.chunk_bytes
        is_large = chunk_count >= _OWN_CHECK_CHUNKS_MIN and nbytes >= _OWN_CHECK_BYTES_MIN
        folder = os.path.dirname(file.name) or file.name
        name = f"/{'/'.join(self._names)} in {file.name if is_large else folder}"
        return first_blocks.check_of(name, (class_name(self._wrapper), layout.encoding))

    def _layout_in(self, file: OpenFile) -> Layout:
        key = file.version, self._names
        layout = caches.layouts.get(key)
        if layout is None:
            layout = self._read_layout(file)
            caches.layouts.add(key, layout, layout.entries.nbytes if isinstance(layout, Chunked) else 0)
        # netCDF pads a variable that is shorter than its unlimited dimension.
        require(layout.shape == self._wrapper.shape, "the stored variable has another shape")
        require(np.can_cast(layout.encoding.dtype, self._wrapper.dtype, "equiv"), "the variable has another dtype")
        return layout

    def _read_layout(self, file: OpenFile) -> Layout:
        engine = class_name(self._wrapper)
        if isinstance(file.content, RemoteObject):
            file.content.fetcher.prepare_file(self._manager)
        else:
            signature = file.content.section(0, len(hdf5.SIGNATURE)).read().tobytes()
            if signature in classic.SIGNATURES:
                name = self._names[-1].encode("latin-1" if engine == _SCIPY else "utf-8")
                return classic.read_layout(file.content, name)
            require(signature == hdf5.SIGNATURE, "the file begins with neither netCDF3 nor HDF5")
        require(engine != _SCIPY, "SciPy has loaded the file")
        package = "netCDF4" if engine == _NETCDF4 else "h5py"
        require(codecs.is_installed(package), f"{package} is not installed")
        chunks_max = _REMOTE_CHUNKS_MAX if self.is_remote else _LOCAL_CHUNKS_MAX
        with self._entering_hdf5(), self._wrapper.datastore.lock, stored_arrays.hdf5_extension(package) as extension:
            api = hdf5.load(extension)
            if isinstance(file.content, InFile):
                with api.open_file(file.content.descriptor) as handle:
                    return api.read_layout(handle, self._names, self._wrapper.dtype, chunks_max)
            import h5py

            with h5py.File(file.file_object, "r") as root:
                require(not root.userblock_size, "the file has a user block")
                return api.read_layout(hdf5.Id(root.id.id), self._names, self._wrapper.dtype, chunks_max)


def _box_of(layout: Layout, index: object, part: Part | None) -> Box:
    box = Box(index, layout.shape, layout.encoding.chunks, part)
    are_tiny = layout.encoding.chunk_bytes < _TINY_CHUNK_BYTES
    require(not are_tiny or math.prod(box.grid) <= _TINY_CHUNKS_MAX, "the block has very many tiny chunks")
    return box


def _caches_chunks(layout: Layout, box: Box) -> bool:
    """Chunks that do not fit the cache together would only displace each other."""
    fits = math.prod(box.grid) * layout.encoding.chunk_bytes < caches.CHUNK_BYTES_MAX
    return box.shares_chunks and bool(layout.encoding.filters) and fits


def _decode_through_cache(file: OpenFile, layout: Layout, extents: list[ChunkExtent], assembly: Assembly) -> None:
    cache = caches.decoded_chunks(file.owner)
    uncached = []
    for extent in extents:
        chunk = cache.get((file.version, extent.start))
        if chunk is None:
            uncached.append(extent)
        else:
            assembly.copy(extent.piece, chunk)
    for extent, stored in read_extents(file.content, uncached):
        chunk = np.empty(layout.encoding.chunks, layout.encoding.dtype)
        codecs.decode(layout.filters_of(extent.piece), stored, codecs.bytes_of(chunk))
        cache.add((file.version, extent.start), chunk, chunk.nbytes)
        assembly.copy(extent.piece, chunk)
