"""Asks HDF5 where the chunks of a variable are, through the C library that xarray's engine has already loaded.

netCDF4 and h5py each bring one, so nothing else has to be installed or imported. The caller holds that engine's lock.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import math
from collections.abc import Iterator, Sequence
from ctypes import byref, c_int, c_size_t, c_uint, c_uint64
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks.assembly import Encoding
from starling._blocks.chunks.codecs import Filter, is_installed
from starling._blocks.chunks.grid import count_chunks
from starling._blocks.chunks.netcdf.layouts import INDEX_ENTRY, Chunked, Contiguous, Layout
from starling._blocks.decline import Declined, require

SIGNATURE: Final = b"\x89HDF"

Id = ctypes.c_int64
_Lengths = c_uint64 * 32
_ChunkCallback = ctypes.CFUNCTYPE(c_int, ctypes.POINTER(c_uint64), c_uint, c_uint64, c_uint64, ctypes.c_void_p)

# The constants of HDF5's public headers.
_DEFAULT: Final = Id(0)
_READ_ONLY: Final = 0
_HARD_LINK: Final = 0
_CONTIGUOUS: Final = 1
_CHUNKED: Final = 2
_EXTENSIBLE_ARRAY: Final = 4
_FILL_NEVER: Final = 1
_FILL_UNDEFINED: Final = 0
_UNLIMITED: Final = 2**64 - 1
_FILTERS: Final = {1: "zlib", 2: "shuffle", 3: "fletcher32", 307: "bz2", 32001: "blosc", 32015: "zstd"}

_PACKAGES: Final = {"blosc": ("numcodecs",), "zstd": ("numcodecs", "pyarrow")}
"""A filter needs one of these."""


@functools.cache
def load(extension: str) -> Hdf5:
    """The library that an extension module is linked with."""
    return Hdf5(extension)


class Hdf5:
    def __init__(self, extension: str) -> None:
        # This kind of library raises the exception of a file object, which h5py's driver leaves pending.
        self._library = ctypes.PyDLL(extension)
        version = c_uint(), c_uint(), c_uint()
        self._call("H5get_libversion", *map(byref, version))
        is_known = (1, 14) <= tuple(number.value for number in version) < (3,)
        require(is_known, "HDF5 is not among the known releases, from 1.14 and before 3")

    @contextlib.contextmanager
    def open_file(self, descriptor: int) -> Iterator[Id]:
        """With this driver, HDF5 shares no state with the engine's handles, and reads a deleted file."""
        self._call("H5open")
        # Both engines also turn off the printing of errors, netCDF4 only when it opens its first file.
        self._call("H5Eset_auto2", _DEFAULT, None, None)
        with self._open("H5Pcreate", Id.in_dll(self._library, "H5P_CLS_FILE_ACCESS_ID_g")) as access:
            self._call("H5Pset_fapl_stdio", access)
            self._call("H5Pset_file_locking", access, False, True)
            with self._open("H5Fopen", f"/dev/fd/{descriptor}".encode(), _READ_ONLY, access) as file:
                yield file

    def read_layout(self, file: Id, names: Sequence[str], dtype: np.dtype[Any], chunks_max: int) -> Layout:
        """`names` are those of the groups and the variable. The dtype is that of the engine."""
        with (
            self._open("H5Dopen2", file, self._find_path(file, names), _DEFAULT) as dataset,
            self._open("H5Dget_create_plist", dataset) as properties,
            self._open("H5Dget_space", dataset) as space,
            self._open("H5Dget_type", dataset) as stored_type,
        ):
            dtype = self._read_dtype(stored_type, dtype)
            lengths = _Lengths()
            limits = _Lengths()
            ndim = self._call("H5Sget_simple_extent_dims", space, lengths, limits)
            shape = tuple(lengths[:ndim])
            require(shape and all(shape), "the variable is empty, or a scalar")
            kind = self._call("H5Pget_layout", properties)
            if kind == _CONTIGUOUS:
                require(not self._call("H5Pget_external_count", properties), "the values are in another file")
                require(self._call_wide("H5Dget_storage_size", dataset), "the variable has not been written")
                return Contiguous(shape, dtype, self._call_wide("H5Dget_offset", dataset))
            require(kind == _CHUNKED, "the variable is virtual, or a part of its header")
            require(not self._get("H5Pget_chunk_opts", properties), "the chunks at the edges have no filters")
            # For this index, releases of HDF5 report the positions of chunks with permuted axes.
            is_extensible = self._get("H5Dget_chunk_index_type", dataset) == _EXTENSIBLE_ARRAY
            require(not is_extensible or limits[0] == _UNLIMITED, "the index of chunks grows along a later axis")
            self._call("H5Pget_chunk", properties, ndim, lengths)
            encoding = Encoding(tuple(lengths[:ndim]), dtype, self._read_filters(properties))
            grid = count_chunks(shape, encoding.chunks)
            require(math.prod(grid) <= chunks_max, "the variable has too many chunks to list them")
            entries = self._read_index(dataset, grid, encoding.chunks)
            return Chunked(shape, encoding, entries, self._read_fill_value(properties, stored_type, dtype))

    def _find_path(self, file: Id, names: Sequence[str]) -> bytes:
        path = b""
        for name in names:
            # netCDF renames a variable that has the name of a dimension, but is not its coordinate.
            renamed = path + f"/_nc4_non_coord_{name}".encode()
            require(not self._call("H5Lexists", file, renamed, _DEFAULT), "the variable has the name of a dimension")
            path += f"/{name}".encode()
            # This is larger than `H5L_info2_t`, whose first field is the type.
            link = (c_int * 32)()
            self._call("H5Lget_info2", file, path, link, _DEFAULT)
            # The addresses behind an external link are in another file, and a soft link may lead to one.
            require(link[0] == _HARD_LINK, "the variable is behind a link")
        return path

    def _read_dtype(self, stored_type: Id, dtype: np.dtype[Any]) -> np.dtype[Any]:
        """The engine's dtype is that after HDF5's conversion, as of an integer with 12 bits."""
        family = "IEEE" if dtype.kind == "f" else "STD"
        candidates: dict[str, np.dtype[Any]] = {"LE": dtype.newbyteorder("<"), "BE": dtype.newbyteorder(">")}
        for order, candidate in candidates.items():
            name = f"H5T_{family}_{dtype.kind.upper()}{8 * dtype.itemsize}{order}_g"
            if self._call("H5Tequal", stored_type, Id.in_dll(self._library, name)):
                return candidate
        raise Declined("HDF5 converts the stored type")

    def _read_filters(self, properties: Id) -> tuple[Filter, ...]:
        filters = []
        for position in range(self._call("H5Pget_nfilters", properties)):
            parameter = c_uint()
            outputs = None, byref(c_size_t(1)), byref(parameter), c_size_t(0), None, None
            number = self._call("H5Pget_filter2", properties, position, *outputs)
            require(number in _FILTERS, f"the variable has HDF5's filter {number}")
            name = _FILTERS[number]
            require(name not in _PACKAGES or any(map(is_installed, _PACKAGES[name])), "numcodecs is not installed")
            filters.append(Filter(name, element_size=parameter.value if name == "shuffle" else 1))
        return tuple(filters)

    def _read_index(self, dataset: Id, grid: tuple[int, ...], chunks: tuple[int, ...]) -> NDArray[np.void]:
        origins: list[int] = []
        found: list[tuple[int, int, int]] = []
        ndim = len(grid)

        def add_chunk(origin: Any, skipped_filters: int, start: int, size: int, _: object) -> int:
            origins.extend(origin[:ndim])
            found.append((start, size, skipped_filters))
            return 0

        self._call("H5Dchunk_iter", dataset, _DEFAULT, _ChunkCallback(add_chunk), None)
        listed = np.array(found, INDEX_ENTRY)
        # ctypes drops an exception of the callback, and its chunk would count as missing.
        is_complete = int(listed["size"].sum()) == self._call_wide("H5Dget_storage_size", dataset)
        positions, rests = np.divmod(np.array(origins, np.int64).reshape(-1, ndim), chunks)
        require(is_complete and not rests.any() and (positions < grid).all(), "the index of chunks is inconsistent")
        entries = np.zeros(grid, INDEX_ENTRY)
        entries[tuple(positions.T)] = listed
        return entries

    def _read_fill_value(self, properties: Id, stored_type: Id, dtype: np.dtype[Any]) -> np.generic | None:
        if self._get("H5Pget_fill_time", properties) == _FILL_NEVER:
            return None
        if self._get("H5Pfill_value_defined", properties) == _FILL_UNDEFINED:
            return None
        buffer = ctypes.create_string_buffer(dtype.itemsize)
        self._call("H5Pget_fill_value", properties, stored_type, buffer)
        value: np.generic = np.frombuffer(buffer.raw, dtype)[0]
        return value

    @contextlib.contextmanager
    def _open(self, name: str, *args: object) -> Iterator[Id]:
        handle = Id(self._call_wide(name, *args))
        try:
            yield handle
        finally:
            self._library.H5Idec_ref(handle)

    def _get(self, name: str, handle: Id) -> int:
        """For a function with one integer as its output."""
        value = c_int()
        self._call(name, handle, byref(value))
        return value.value

    def _call_wide(self, name: str, *args: object) -> int:
        return self._call(name, *args, result_type=ctypes.c_int64)

    def _call(self, name: str, *args: object, result_type: type = c_int) -> int:
        function = getattr(self._library, name, None)
        if function is None:
            raise Declined("the engine's HDF5 is not a shared library with the needed functions")
        function.restype = result_type
        result: int = function(*args)
        if result < 0:
            raise Declined(f"HDF5 cannot read the structure of the file ({name})")
        return result
