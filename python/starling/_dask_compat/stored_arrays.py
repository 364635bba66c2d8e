"""The private members that the direct readers and writers of `_blocks/chunks/` need of other packages."""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import Iterator
from typing import Any


def zarr_array_of(wrapper: Any) -> Any:
    return wrapper._array


def netcdf_location_of(store: Any) -> tuple[Any, str | None]:
    """The file manager and the group of one of xarray's stores, whose file need not be open. SciPy has no groups."""
    return store._manager, None if type(store).__name__ == "ScipyDataStore" else store._group


def numcodec_of(codec: Any) -> Any:
    """The codec of numcodecs behind one of Zarr's format 3, if it has one."""
    return getattr(codec, "_zstd_codec", None) or getattr(codec, "_blosc_codec", None) or getattr(codec, "_codec", None)


@contextlib.contextmanager
def hdf5_extension(package: str) -> Iterator[str]:
    """Yields the path of a module of netCDF4 or h5py that is linked with HDF5, under that package's own lock."""
    if package == "netCDF4":
        yield str(importlib.import_module("netCDF4._netCDF4").__file__)
        return
    with importlib.import_module("h5py._objects").phil:
        yield str(importlib.import_module("h5py.defs").__file__)
