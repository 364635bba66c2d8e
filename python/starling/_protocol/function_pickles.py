"""A cache of pickled functions, valid as long as a function does not change.

A function defined in `__main__` is pickled by value, with its code and the globals that it uses. That costs several
times as much as the rest of a small task, whereas checking the identity of all its components is cheap.
"""

from __future__ import annotations

import dis
import functools
import operator
import sys
import types
import zlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from starling._protocol import serialization

_CACHE_ENTRIES_MAX: Final = 256
_CACHEABLE_BYTES_MAX: Final = 64 * 1024
_COMPONENTS_MAX: Final = 250
"""The number of components from which a function is treated as mutable. Smaller integers are interned, so indices
compare by identity."""
_MODULE_GLOBALS: Final = ("__name__", "__package__", "__path__", "__file__")
"""The globals that cloudpickle includes with every function."""
_IMPORTED: Final = (type, types.FunctionType, types.BuiltinFunctionType)
_MISSING: Final = object()
_ZLIB_DICTIONARY: Final = b"\x94\x8c".join(
    bytes([len(name)]) + name
    for name in b"""cloudpickle.cloudpickle _make_function starling._pickles _code _builtin_type CodeType <dynamic-code>
    __package__ __name__ __main__ __file__ _function_setstate __qualname__ __annotations__ __kwdefaults__ __defaults__
    __module__ __doc__ __closure__ _cloudpickle_submodules __globals__ subimport builtins""".split()
)
"""The zlib preset dictionary: the names that dominate the pickle of a small function, as pickle encodes them. It is
part of the protocol, and stored calls were compressed with it, so no byte may change."""


class _CacheEntry(NamedTuple):
    components: list[Any]
    modules: int
    """The size of `sys.modules`. A pickle lists the imported submodules that the function may use."""
    pickled: bytes


_cache: dict[types.CodeType, _CacheEntry] = {}


def dumps(function: Callable[..., Any]) -> tuple[bytes, bool]:
    """Returns a function's pickle, and whether the function is constant, meaning that no call can mutate its state."""
    if serialization.has_modules_by_value():
        return _dumps(function), False
    if type(function) is not types.FunctionType:
        return _dumps(function), _is_imported(function)
    if _is_imported(function):
        return _dumps_reference(function.__module__, function.__qualname__), True
    components = _Components()
    if not components.add(function):
        return _dumps(function), False
    entry = _cache.get(function.__code__)
    if entry is None or entry.modules != len(sys.modules) or not components.are_identical_to(entry.components):
        entry = _CacheEntry(components.found, len(sys.modules), _dumps(function))
        # Another thread may have changed a variable meanwhile.
        after = _Components()
        if (
            len(entry.pickled) <= _CACHEABLE_BYTES_MAX
            and after.add(function)
            and after.are_identical_to(entry.components)
        ):
            if len(_cache) >= _CACHE_ENTRIES_MAX:
                _cache.clear()
            _cache[function.__code__] = entry
    return entry.pickled, True


def _dumps(function: Callable[..., Any]) -> bytes:
    pieces = serialization.dumps(function)
    # The call format has no out-of-band buffers for the function.
    return bytes(pieces[0]) if len(pieces) == 1 else serialization.dumps_by_value(function)


@functools.lru_cache(_CACHE_ENTRIES_MAX)
def _dumps_reference(module: str, name: str) -> bytes:
    """The pickle of an imported function, which depends only on these names."""
    return _dumps(getattr(sys.modules[module], name))


def compress(pickled: bytes) -> bytes:
    """Compresses a function's pickle."""
    compressor = zlib.compressobj(zdict=_ZLIB_DICTIONARY)
    return compressor.compress(pickled) + compressor.flush()


def decompress(compressed: memoryview) -> bytes:
    """The inverse of :func:`compress`."""
    return zlib.decompressobj(zdict=_ZLIB_DICTIONARY).decompress(compressed)


class _Components:
    """The immutable objects from which a function's pickle is built. Identical components imply an identical pickle."""

    __slots__ = ("_first_indices", "found")

    def __init__(self) -> None:
        self.found: list[Any] = []
        # The index at which each function and namespace was first seen, by `id`.
        self._first_indices: dict[int, int] = {}

    def are_identical_to(self, others: list[Any]) -> bool:
        return len(self.found) == len(others) and all(map(operator.is_, self.found, others))

    def add(self, value: Any) -> bool:
        """Adds the components of a value. Returns false if it is mutable."""
        kind = type(value)
        if len(self.found) >= _COMPONENTS_MAX:
            return False
        if kind in serialization.PLAIN or value is _MISSING or _is_imported(value):
            self.found.append(value)
            return True
        if kind is types.FunctionType:
            return self._add_function(value)
        if kind is tuple or kind is types.GenericAlias or kind is types.UnionType:
            items = value if kind is tuple else (getattr(value, "__origin__", None), *value.__args__)
            self.found += kind, len(items)
            return all(map(self.add, items))
        return False

    def _add_function(self, function: types.FunctionType) -> bool:
        if function.__closure__ or function.__dict__ or _may_mutate_state(function.__code__):
            return False
        found, variables = self.found, function.__globals__
        at = len(found)
        first = self._first_indices.setdefault(id(function), at)
        found += function.__code__, first, self._first_indices.setdefault(id(variables), at)
        if first != at:
            return True
        found += function.__name__, function.__qualname__
        values = [function.__module__, function.__doc__, function.__defaults__]
        for named in (function.__kwdefaults__, function.__annotations__):
            values.append(tuple(named.items()) if named else None)
        values += [variables.get(name, _MISSING) for name in global_names(function.__code__)]
        return all(map(self.add, values))


def _is_imported(value: Any) -> bool:
    """True for a module, class or function that is pickled by reference."""
    if type(value) is types.ModuleType:
        return sys.modules.get(value.__name__) is value
    if not issubclass(type(value), _IMPORTED) or value.__module__ == "__main__":
        return False
    return getattr(sys.modules.get(value.__module__), value.__qualname__, None) is value


@functools.lru_cache(_CACHE_ENTRIES_MAX)
def _may_mutate_state(code: types.CodeType) -> bool:
    """True if the code may set a global variable, or an attribute of a function."""
    inner = (each for each in code.co_consts if isinstance(each, types.CodeType))
    steps = {step.opname for step in dis.get_instructions(code)}
    sets = steps & {"STORE_GLOBAL", "DELETE_GLOBAL", "STORE_ATTR"} or {"globals", "setattr"} & set(code.co_names)
    return bool(sets) or any(map(_may_mutate_state, inner))


@functools.lru_cache(_CACHE_ENTRIES_MAX)
def global_names(code: types.CodeType) -> tuple[str, ...]:
    """The names of the global variables that the code may use."""
    inner = (name for each in code.co_consts if isinstance(each, types.CodeType) for name in global_names(each))
    return tuple(dict.fromkeys([*_MODULE_GLOBALS, *code.co_names, *inner]))
