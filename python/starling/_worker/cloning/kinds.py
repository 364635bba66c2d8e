"""Classifies types by how their objects can be copied."""

from __future__ import annotations

import datetime
import enum
import inspect
import re
import sys
import types
from collections.abc import Iterator
from typing import Any, Final

from starling._protocol.load_hooks import LOAD_HOOKS, is_from_library, overrides, package_of


class NotClonableError(Exception):
    """A copy might differ from a new load of the value, or share something with it. Nothing was changed."""


class Kind(enum.Enum):
    SHARED = enum.auto()
    """The object is immutable, or every load gives the same one."""
    INSTANCE = enum.auto()
    """The object is no more than its attributes."""
    REDUCED = enum.auto()
    """The object is rebuilt from the result of its reducer, as by a pickle."""
    OPAQUE = enum.auto()


_SHARED_TYPES: Final = frozenset(
    (
        *(type(None), bool, int, float, complex, str, bytes, range, object, type(...), type(NotImplemented)),
        *(datetime.date, datetime.time, datetime.datetime, datetime.timedelta, re.Pattern),
        *(types.CodeType, types.GenericAlias, types.UnionType),
        *(types.GetSetDescriptorType, types.MemberDescriptorType, types.MethodDescriptorType),
        types.WrapperDescriptorType,
    )
)
_SHARED_LIBRARY_BASES: Final = frozenset(
    {"Decimal", "Enum", "Logger", "tzinfo", "NAType", "NaTType", "ufunc", "dtype", "generic", "_tuplegetter"}
)
_MUTABLE_NUMPY_TYPES: Final = frozenset({"void", "record", "VoidDType", "dtype[void]", "StringDType"})
_CHANGES_ITEMS: Final = ("__getstate__", "__setitem__", "append", "extend")
_HEAP_TYPE: Final = 1 << 9
_IMMUTABLE_TYPE: Final = 1 << 8


def kind_of(cls: type) -> Kind:
    """The kind of a type that the planner has no method for."""
    if cls in _SHARED_TYPES or package_of(cls) == "typing":
        return Kind.SHARED
    bases = {base.__name__ for base in cls.__mro__}
    # Numba itself loads a compiled function once in each process.
    if package_of(cls) == "numba" and "Dispatcher" in bases:
        return Kind.SHARED
    is_python = _is_python_class(cls)
    if (is_python and hasattr(cls, "__del__")) or package_of(cls) == "starling" or bases & {"memmap", "module"}:
        return Kind.OPAQUE
    if is_from_library(cls):
        return Kind.SHARED if bases & _SHARED_LIBRARY_BASES and not bases & _MUTABLE_NUMPY_TYPES else Kind.REDUCED
    if not is_python:
        return Kind.REDUCED
    if all(map(_is_python_class, cls.__mro__[:-1])) or _has_only_marker_bases(cls):
        descriptor = inspect.getattr_static(cls, "__dict__", None)
        return Kind.INSTANCE if not isinstance(descriptor, property) else Kind.OPAQUE
    # A second round trip through such methods may give another value than the first.
    return Kind.OPAQUE if overrides(cls, (*LOAD_HOOKS, *_CHANGES_ITEMS)) else Kind.REDUCED


def _is_python_class(cls: type) -> bool:
    is_native = isinstance(vars(cls).get("__new__"), types.BuiltinFunctionType)
    return cls.__flags__ & (_HEAP_TYPE | _IMMUTABLE_TYPE) == _HEAP_TYPE and not is_native


def _has_only_marker_bases(cls: type) -> bool:
    """`typing.Generic` is native from Python 3.12 on, but has no state."""
    return all(_is_python_class(base) or package_of(base) == "typing" for base in cls.__mro__[:-1])


def slots_of(cls: type) -> Iterator[Any]:
    """The descriptors of all slots of a class."""
    for base in cls.__mro__:
        for member in vars(base).values():
            if isinstance(member, types.MemberDescriptorType) and member.__objclass__ is base:
                yield member


def is_random_generator(cls: type) -> bool:
    return any(base.__module__.startswith(("_random", "numpy.random", "torch._C")) for base in cls.__mro__)


def is_importable(value: Any, name: str) -> bool:
    """True if the value's module has it under this qualified name."""
    found: Any = sys.modules.get(getattr(value, "__module__", None) or "builtins")
    for part in name.split("."):
        found = getattr(found, part, None)
    return found is value
