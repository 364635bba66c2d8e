"""Lists the types whose objects can be shared or copied. A value that contains any other is unpickled for each task.

Only exact types are listed, since a subclass of a native type may keep its state anywhere. A reducer proves nothing:
that of a masked array returns `bytes`, which the new array then uses as its writable memory.
"""

from __future__ import annotations

import copyreg
import datetime
import enum
import inspect
import re
import struct
import sys
import types
import typing
from collections.abc import Iterator
from typing import Any, Final

import cloudpickle

from starling._dask_compat import private_members
from starling._protocol.load_hooks import package_of


class NotClonableError(Exception):
    """A copy might differ from a new load of the value, or share something with it. Nothing was changed."""


class CloneKind(enum.Enum):
    SHARED = enum.auto()
    """The object is immutable, or every load gives the same one."""
    INSTANCE = enum.auto()
    """The object is no more than its attributes."""
    NAMED_TUPLE = enum.auto()
    """The object is no more than its items."""
    REDUCED = enum.auto()
    """The object is rebuilt from copies of what its reducer returns, and writes to no part that is shared."""
    UNKNOWN = enum.auto()


_SHARED_TYPES: Final = frozenset(
    (
        *(type(None), bool, int, float, complex, str, bytes, range, object, type(...), type(NotImplemented)),
        *(datetime.date, datetime.timedelta, datetime.timezone, re.Pattern),
        *(types.CodeType, types.GenericAlias, types.UnionType),
        *(types.GetSetDescriptorType, types.MemberDescriptorType, types.MethodDescriptorType),
        types.WrapperDescriptorType,
    )
)
TYPES_WITH_ZONE: Final = (datetime.datetime, datetime.time)
"""The types that are only as immutable as their `tzinfo`."""

# By package, the names of classes. A name with a plus also stands for the subclasses that this package defines.
_SHARED_NAMES: Final = {
    "_collections": "_tuplegetter",
    "collections": "_tuplegetter",
    "dataclasses": "_FIELD_BASE _HAS_DEFAULT_FACTORY_CLASS _MISSING_TYPE",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "logging": "Logger RootLogger",
    # Numba itself loads a compiled function once in each process.
    "numba": "Dispatcher+",
    "numpy": "bool bool_ bytes_ datetime64 number+ str_",
    "pandas": "NAType NaTType",
    "pathlib": "PurePath+",
    "pytz": "BaseTzInfo+ _FixedOffset",
    "typing": "object+",
    "uuid": "UUID",
    "zoneinfo": "ZoneInfo",
}
_REDUCED_NAMES: Final = {
    "array": "array",
    "builtins": "builtin_function_or_method classmethod mappingproxy property slice staticmethod",
    "operator": "attrgetter itemgetter methodcaller",
    "pandas": """
        DataFrame Series Block+ BlockPlacement BlockManager SingleBlockManager FrozenList
        Index CategoricalIndex DatetimeIndex IntervalIndex MultiIndex PeriodIndex RangeIndex TimedeltaIndex
        ArrowExtensionArray ArrowStringArray Categorical DatetimeArray IntervalArray PeriodArray StringArray
        TimedeltaArray ArrowDtype CategoricalDtype DatetimeTZDtype IntervalDtype PeriodDtype StringDtype
        BaseOffset+ Interval Period Timedelta Timestamp
    """,
    "pyarrow": "Array+ Buffer ChunkedArray DataType+ Field RecordBatch Schema Table",
}
_FUNCTION_TYPE_NAMES: Final = frozenset(
    ("function", "cython_function_or_method", "_lru_cache_wrapper", "_ArrayFunctionDispatcher")
)
_PICKLE_HOOKS: Final = ("__reduce__", "__reduce_ex__", "__new__")
_POINTER_BYTES: Final = struct.calcsize("P")
_HEAP_TYPE: Final = 1 << 9


def kind_of(cls: type) -> CloneKind:
    """The kind of a type that the planner has no method for."""
    if cls in _SHARED_TYPES or issubclass(cls, enum.Enum) or _is_listed(cls, _SHARED_NAMES):
        return CloneKind.SHARED
    if _is_listed(cls, _REDUCED_NAMES):
        return CloneKind.REDUCED
    if hasattr(cls, "__del__") or package_of(cls) == "starling" or not cls.__flags__ & _HEAP_TYPE:
        return CloneKind.UNKNOWN
    if _has_no_native_state(cls) and not isinstance(inspect.getattr_static(cls, "__dict__", None), property):
        return CloneKind.INSTANCE
    return CloneKind.NAMED_TUPLE if _is_bare_tuple(cls) else CloneKind.UNKNOWN


def is_shared_object(value: Any) -> bool:
    """True for an object that copies can share, although they cannot share all of its type."""
    cls = type(value)
    if cls in TYPES_WITH_ZONE:
        return kind_of(type(value.tzinfo)) is CloneKind.SHARED
    if cls.__name__ in _FUNCTION_TYPE_NAMES:
        return is_importable(value, getattr(value, "__qualname__", ""))
    if issubclass(cls, types.ModuleType):
        return sys.modules.get(value.__name__) is value
    if package_of(cls) == "numba":
        return private_members.is_frozen_ufunc(value)
    if (numpy := sys.modules.get("numpy")) is None:
        return False
    if issubclass(cls, numpy.dtype):
        # The names of fields can be assigned, and metadata holds any object.
        return value.kind in "biufcmMOSU" and value.names is None and not value.metadata
    # One from `frompyfunc` has a single loop, which calls a Python function.
    return cls is numpy.ufunc and (value.ntypes != 1 or "O" not in value.types[0])


def _is_listed(cls: type, names: dict[str, str]) -> bool:
    listed = names.get(package_of(cls), "").split()
    return cls.__name__ in listed or any(f"{base.__name__}+" in listed for base in cls.__mro__)


def _is_bare_tuple(cls: type) -> bool:
    bases = (base for base in cls.__mro__ if base not in (tuple, object, typing.Generic))
    return issubclass(cls, tuple) and all(vars(base).get("__slots__") == () for base in bases)


def _has_no_native_state(cls: type) -> bool:
    """True if slots, a dict and weak references account for the whole size of an instance."""
    pointers = len(list(slots_of(cls))) + (cls.__dictoffset__ > 0) + (cls.__weakrefoffset__ > 0)
    return not cls.__itemsize__ and cls.__basicsize__ == object.__basicsize__ + pointers * _POINTER_BYTES


def slots_of(cls: type) -> Iterator[Any]:
    """The descriptors of all slots that a class and its bases declare."""
    for base in cls.__mro__:
        for member in vars(base).values() if "__slots__" in vars(base) else ():
            if isinstance(member, types.MemberDescriptorType) and member.__objclass__ is base:
                yield member


def may_be_singleton(cls: type) -> bool:
    """False if each load of an instance certainly creates a new object."""
    has_reducer = cls in copyreg.dispatch_table or cls in cloudpickle.Pickler.dispatch_table
    return has_reducer or any(getattr(cls, name) is not getattr(object, name) for name in _PICKLE_HOOKS)


def is_importable(value: Any, name: str) -> bool:
    """True if the value's module has it under this qualified name."""
    found: Any = sys.modules.get(getattr(value, "__module__", None) or "builtins")
    for part in name.split("."):
        found = getattr(found, part, None)
    return found is value
