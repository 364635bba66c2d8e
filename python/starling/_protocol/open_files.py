"""Pickle support for open h5py and netCDF4 files. The receiving process reopens them read-only."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from typing import Any


def reducers() -> Mapping[type, Callable[[Any], tuple[Any, ...]]]:
    """The reducers for the libraries that this process has imported."""
    found: dict[type, Callable[[Any], tuple[Any, ...]]] = {}
    for module, names, reduce in (
        ("h5py", ("File", "Group", "Dataset"), _reduce_hdf5),
        ("netCDF4", ("Dataset", "Group", "Variable"), _reduce_netcdf),
    ):
        kinds = (getattr(sys.modules.get(module), name, None) for name in names)
        found.update({kind: reduce for kind in kinds if isinstance(kind, type)})
    return found


def _reduce_hdf5(item: Any) -> tuple[Any, ...]:
    if item.file.mode != "r":
        raise TypeError(f"{item.file.filename} is open for writing, and tasks can only read it: open it with mode 'r'")
    return _open_hdf5, (os.path.abspath(item.file.filename), None if type(item).__name__ == "File" else item.name)


def _open_hdf5(path: str, name: str | None) -> Any:
    """Referenced by pickles."""
    import h5py

    file = h5py.File(path, "r")
    return file if name is None else file[name]


def _reduce_netcdf(item: Any) -> tuple[Any, ...]:
    is_variable = type(item).__name__ == "Variable"
    group = item.group() if is_variable else item
    variable = (item.name, item.mask, item.scale) if is_variable else None
    path = group.filepath()
    return _open_netcdf, (path if "://" in path else os.path.abspath(path), group.path, variable)


def _open_netcdf(path: str, group: str, variable: tuple[str, bool, bool] | None) -> Any:
    """Referenced by pickles."""
    import netCDF4

    file = netCDF4.Dataset(path, "r")
    found = file if group == "/" else file[group]
    if variable is None:
        return found
    name, masks, scales = variable
    values = found.variables[name]
    values.set_auto_mask(masks)
    values.set_auto_scale(scales)
    return values
