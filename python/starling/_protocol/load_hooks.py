"""Finds the classes that run code of their own when they are unpickled. Their objects may be slow to load although they
are small."""

from __future__ import annotations

import sys
from typing import Any, Final

import cloudpickle

from starling._protocol import serialization
from starling._protocol.read_only import ReadOnly

_LIBRARIES: Final = frozenset({*sys.stdlib_module_names, "numpy", "pandas", "pyarrow"}) - {"__main__"}
LOAD_HOOKS: Final = ("__setstate__", "__reduce__", "__reduce_ex__")
_QUICK_PACKAGES: Final = frozenset({"starling", "dask", "toolz", "cytoolz", "fsspec", "xarray", "zarr"})
"""The packages whose objects are in many graphs, and are quick to load."""
SHARED_CALLS_MIN: Final = 8
"""The number of calls from which a value that may be slow to load is sent once."""
SHARED_BYTES_MIN: Final = 64 * 1024
"""The size from which any value may be slow to load."""


def package_of(value: Any) -> str:
    """The top-level package that defines a class or function."""
    return str(getattr(value, "__module__", None) or "builtins").partition(".")[0]


def is_from_library(value: Any) -> bool:
    """True for a class or function of a package whose objects are known to survive any number of round trips."""
    return package_of(value) in _LIBRARIES


def overrides(cls: type, names: tuple[str, ...]) -> bool:
    """True if the class has one of these methods from outside those packages."""
    return any(not is_from_library(getattr(cls, name, None)) for name in names)


class _FoundError(Exception):
    """Ends the search."""


class _SizeLimit:
    """A file that takes only a small pickle."""

    _nbytes = 0

    def write(self, data: Any) -> None:
        self._nbytes += memoryview(data).nbytes
        if self._nbytes >= SHARED_BYTES_MIN:
            raise _FoundError


class _HookFinder(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: Any) -> Any:
        cls = type(value)
        if cls is ReadOnly or (
            not isinstance(value, type) and package_of(cls) not in _QUICK_PACKAGES and overrides(cls, LOAD_HOOKS)
        ):
            raise _FoundError
        return super().reducer_override(value)


def may_load_slowly(value: Any) -> bool:
    """True if the value is large, or unpickling it runs such code. This pickles at most its beginning."""
    if type(value) in serialization.PLAIN:
        return sys.getsizeof(value) >= SHARED_BYTES_MIN
    try:
        _HookFinder(_SizeLimit(), protocol=5).dump(value)
    except Exception as error:
        # Whoever sends the value reports any other error.
        return isinstance(error, _FoundError)
    return False
