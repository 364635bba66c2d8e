"""Tells whether the user's code can keep what it reads in memory, where later tasks of the process could use it.

The analysis is conservative: any value that is not known to be stateless may keep state.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import importlib.util
import sys
import types
from collections.abc import Iterator
from typing import Any, Final

from starling._code.name_uses import nested_code
from starling._resume.observing.callers import is_users_file, is_users_module
from starling._resume.observing.sqlite_tables import Connect

_CONSTANT_TYPES: Final = frozenset((type(None), bool, int, float, complex, str, bytes, range, type(...)))
_STATELESS_PACKAGES: Final = ("datetime", "decimal", "fractions", "logging", "pathlib", "re")
"""The objects of these packages count as constants."""
_NUMPY_FUNCTION_TYPES: Final = ("ufunc", "_ArrayFunctionDispatcher")
_STORE_OPCODES: Final = frozenset(("STORE_GLOBAL", "STORE_ATTR"))
_REFLECTION_NAMES: Final = frozenset(
    ("__dict__", "__import__", "eval", "exec", "globals", "modules", "setattr", "vars")
)
"""With these names, code can store a value without any of those opcodes."""
_STATEFUL_MODULE: Final = object()
"""Stands for a module that a function imports, and that may keep state. Like any unknown object, it counts as state."""


def may_keep_state(value: Any, seen: set[int] | None = None) -> bool:
    """False for constants, for the code of libraries, and for functions that use only these and store nothing.

    `seen` has the ids of the objects that were already visited, which ends cycles.
    """
    value_type = type(value)
    if seen is None:
        seen = set()
    if value_type in _CONSTANT_TYPES or value_type is Connect or id(value) in seen:
        return False
    seen.add(id(value))
    if value_type is tuple or value_type is frozenset:
        return any(may_keep_state(item, seen) for item in value)
    if value_type is functools.partial:
        members = (value.func, *value.args, *value.keywords.values())
        return any(may_keep_state(member, seen) for member in members)
    if value_type is types.ModuleType:
        return _gives_access_to_state(value.__name__)
    if value_type is types.BuiltinFunctionType:
        # This is the module of a function, or the object of a method such as `cache.append`.
        return may_keep_state(value.__self__, seen)
    if isinstance(value, type):
        return _gives_access_to_state(value.__module__)
    if value_type is types.FunctionType:
        return _may_function_keep_state(value, seen)
    package = value_type.__module__.partition(".")[0]
    return package not in _STATELESS_PACKAGES and value_type.__name__ not in _NUMPY_FUNCTION_TYPES


def _may_function_keep_state(function: types.FunctionType, seen: set[int]) -> bool:
    is_users = is_users_module(function.__module__) or is_users_file(function.__code__.co_filename)
    # A library's nested function is inspected too, since its closure may hold anything.
    if not is_users and "<locals>" not in function.__qualname__:
        return _gives_access_to_state(function.__module__)
    if _may_store(function.__code__):
        return True
    return any(may_keep_state(value, seen) for value in _iterate_referenced_values(function))


def _gives_access_to_state(module: object) -> bool:
    """True for the user's modules, and for Starling and `distributed`, whose `get_worker` returns a lasting object."""
    name = str(module)
    package = name.partition(".")[0]
    is_starling = package in ("starling", "distributed") or name.startswith("dask.distributed")
    return is_starling or is_users_module(name)


def _iterate_referenced_values(function: types.FunctionType) -> Iterator[Any]:
    """Yields a function's defaults, attributes and closure, and the global variables and modules that it uses."""
    yield from function.__defaults__ or ()
    yield from (function.__kwdefaults__ or {}).values()
    yield from list(vars(function).values())
    for cell in function.__closure__ or ():
        # An empty cell raises `ValueError`.
        with contextlib.suppress(ValueError):
            yield cell.cell_contents
    for instruction in _iterate_instructions(function.__code__):
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            yield function.__globals__.get(instruction.argval)
        elif instruction.opname == "IMPORT_NAME" and not _is_stateless_library(instruction.argval):
            yield _STATEFUL_MODULE


def _is_stateless_library(module: str) -> bool:
    """Tests a module that a function imports, without importing it in the client."""
    package = module.partition(".")[0]
    if package in sys.modules:
        return not _gives_access_to_state(module) and not _gives_access_to_state(package)
    if not package:
        # This is a relative import.
        return False
    spec = importlib.util.find_spec(package)
    if spec is None or spec.origin is None:
        return False
    return not is_users_file(spec.origin) and package != "distributed"


def _may_store(code: types.CodeType) -> bool:
    """True if the code may assign to a global variable, an attribute, or a variable of an enclosing function."""
    for instruction in _iterate_instructions(code):
        if instruction.opname in _STORE_OPCODES:
            return True
        if instruction.opname == "STORE_DEREF" and instruction.argval in code.co_freevars:
            return True
        if instruction.opcode in dis.hasname and instruction.argval in _REFLECTION_NAMES:
            return True
    return False


def _iterate_instructions(code: types.CodeType) -> Iterator[dis.Instruction]:
    """Yields the instructions of the code, and of the functions and classes that are defined in it."""
    for part in nested_code(code):
        yield from dis.get_instructions(part)
