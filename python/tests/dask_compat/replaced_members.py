"""Finds the members of other packages that lead to Starling's code, by inspecting the loaded modules.

It knows nothing of how they got there, so it also finds those that bypass `patching`.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import importlib.util
import inspect
import os
import sys
import types
from collections.abc import Iterator
from typing import Any, NamedTuple

import starling
from starling._dask_compat.patches import PATCHES

PACKAGE_FOLDER = os.path.join(os.path.dirname(starling.__file__), "")
TESTS_FOLDER = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
LIBRARIES = """
    aiohttp atexit dask.array dask.bag dask.bytes dask.dataframe distributed duckdb flox fsspec.asyn
    fsspec.implementations.http h5netcdf h5py icechunk multiprocessing.reduction netCDF4 numbagg obstore.store
    odc.loader pathlib polars pyarrow.csv pyarrow.dataset pyarrow.feather pyarrow.fs pyarrow.json pyarrow.orc
    pyarrow.parquet rasterio s3fs sqlite3 tables xarray zarr
""".split()  # noqa: SIM905
STATE_OF_MODULES = ("__class__", "__loader__", "__spec__", "last_exc", "last_value", "stderr", "stdout")
"""These are no code of the package. A worker captures its output, as `sys` intends."""


class Member(NamedTuple):
    owner: Any
    """A module or a class."""
    name: str

    @property
    def value(self) -> object:
        return vars(self.owner)[self.name]

    def __str__(self) -> str:
        if isinstance(self.owner, type):
            return f"{self.owner.__module__}:{self.owner.__qualname__}.{self.name}"
        return f"{self.owner.__name__}:{self.name}"


def examine_process() -> dict[str, list[str]]:
    """Imports the libraries that are installed. Returns the replaced members that have no row, and the keys of the rows
    that have been applied."""
    for name in LIBRARIES:
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    targets = dict(find_targets())
    without_row, applied = set(), set()
    for member in find_replaced_members():
        keys = [key for key, target in targets.items() if covers(key, target, member)]
        applied.update(keys)
        if not keys:
            without_row.add(str(member))
    return {"without row": sorted(without_row), "applied": sorted(applied)}


def find_replaced_members() -> Iterator[Member]:
    seen_classes: set[int] = set()
    for name, module in list(sys.modules.items()):
        if not is_foreign(name, module):
            continue
        owners: list[Any] = [module]
        while owners:
            owner = owners.pop()
            for member_name, value in list(vars(owner).items()):
                if member_name not in STATE_OF_MODULES and leads_to_starling(value):
                    yield Member(owner, member_name)
                if issubclass(type(value), type) and not is_own_class(value) and id(value) not in seen_classes:
                    seen_classes.add(id(value))
                    owners.append(value)


def is_foreign(name: str, module: object) -> bool:
    if not isinstance(module, types.ModuleType) or name in ("__main__", "__mp_main__"):
        return False
    is_own = vars(module).get("__starling__") or str(vars(module).get("__name__")).partition(".")[0] == "starling"
    return not is_own and not str(vars(module).get("__file__")).startswith(TESTS_FOLDER)


def is_own_class(cls: type) -> bool:
    return str(vars(cls).get("__module__")).partition(".")[0] == "starling"


def leads_to_starling(value: Any, depth: int = 3) -> bool:
    """Follows descriptors, partials and closures, since a library may derive one function from another."""
    kind = type(value)
    if is_own_class(kind) or (issubclass(kind, type) and is_own_class(value)):
        return True
    if kind is types.FunctionType and value.__code__.co_filename.startswith(PACKAGE_FOLDER):
        return True
    return depth > 0 and any(leads_to_starling(part, depth - 1) for part in parts_of(value))


def parts_of(value: Any) -> list[object]:
    kind = type(value)
    if kind in (classmethod, staticmethod, types.MethodType):
        return [value.__func__]
    if kind in (functools.partial, functools.cached_property):
        return [value.func]
    if kind is property:
        return [value.fget, value.fset]
    if kind is type(functools.cache(id)):
        return [value.__wrapped__]
    parts: list[object] = []
    if kind is types.FunctionType:
        for cell in value.__closure__ or ():
            with contextlib.suppress(ValueError):
                parts.append(cell.cell_contents)
    return [part for part in parts if type(part) is types.FunctionType]


def find_targets() -> Iterator[tuple[str, Member]]:
    """Those of the rows whose modules are loaded."""
    for key, patch in PATCHES.items():
        module, _, path = patch.target.partition(":")
        # These are patched within a descriptor or a cache.
        *classes, name = path.removesuffix(".func").removesuffix(".__wrapped__").split(".")
        with contextlib.suppress(AttributeError, KeyError):
            if patch.applied_by is None:
                yield key, Member(functools.reduce(getattr, classes, sys.modules[module]), name)


def covers(key: str, target: Member, member: Member) -> bool:
    if member.owner is target.owner:
        # A native class may open its file in `__new__`.
        names = ("__init__", "__new__") if target.name == "__init__" else (target.name,)
        if member.name in names or member.name.startswith(PATCHES[key].siblings):
            return True
    if member.value is target.owner:
        # A subclass stands for a native class.
        return True
    # Other modules and classes hold the same replacement, or a function that calls it.
    replacement = unwrap(inspect.getattr_static(target.owner, target.name, None))
    return leads_to_starling(replacement) and is_derived(member.value, replacement)


def unwrap(value: Any) -> object:
    return value.__func__ if type(value) in (classmethod, staticmethod) else value


def is_derived(value: object, replacement: object, depth: int = 3) -> bool:
    if value is replacement:
        return True
    if type(value) is types.FunctionType and value.__code__.co_filename.startswith(PACKAGE_FOLDER):
        # Starling has wrapped the replacement once more, in another place.
        return False
    return depth > 0 and any(is_derived(part, replacement, depth - 1) for part in parts_of(value))
