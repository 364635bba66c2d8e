"""Finds the classes that run code of their own when they are unpickled. Their objects may be slow to load although they
are small."""

from __future__ import annotations

import contextlib
import io
import sys
from typing import Any, Final

import cloudpickle

from starling._protocol import serialization

_LIBRARIES: Final = frozenset({*sys.stdlib_module_names, "numpy", "pandas", "pyarrow"}) - {"__main__"}
LOAD_HOOKS: Final = ("__setstate__", "__reduce__", "__reduce_ex__")


def package_of(value: Any) -> str:
    """The top-level package that defines a class or function."""
    return str(getattr(value, "__module__", None) or "builtins").partition(".")[0]


def is_from_library(value: Any) -> bool:
    """True for a class or function of a package whose objects are known to survive any number of round trips."""
    return package_of(value) in _LIBRARIES


def overrides(cls: type, names: tuple[str, ...]) -> bool:
    """True if the class has one of these methods from outside those packages."""
    return any(not is_from_library(getattr(cls, name, None)) for name in names)


class _HookFinder(cloudpickle.Pickler):  # type: ignore[misc]
    has_found = False

    def reducer_override(self, value: Any) -> Any:
        cls = type(value)
        if not isinstance(value, type) and package_of(cls) != "dask" and overrides(cls, LOAD_HOOKS):
            self.has_found = True
            return tuple, ()
        return super().reducer_override(value)


def contains_load_hook(value: Any) -> bool:
    """True if unpickling the value runs such code. This takes about as long as pickling it."""
    if type(value) in serialization.PLAIN:
        return False
    finder = _HookFinder(io.BytesIO(), protocol=5)
    # Whoever sends the value reports the error.
    with contextlib.suppress(Exception):
        finder.dump(value)
    return finder.has_found
