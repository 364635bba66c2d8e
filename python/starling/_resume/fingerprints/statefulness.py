"""Tells whether the user's code can keep what it reads for later tasks. Whatever is not known to be safe can."""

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

_CONSTANTS: Final = frozenset((type(None), bool, int, float, complex, str, bytes, range, type(...)))
_CONSTANT_MODULES: Final = ("datetime", "decimal", "fractions", "logging", "pathlib", "re")
_NUMPY_FUNCTIONS: Final = ("ufunc", "_ArrayFunctionDispatcher")
_STORES: Final = frozenset(("STORE_GLOBAL", "STORE_ATTR"))
_REFLECTION: Final = frozenset(("__dict__", "__import__", "eval", "exec", "globals", "modules", "setattr", "vars"))


def may_keep_state(value: Any, seen: set[int] | None = None) -> bool:
    """False for constants, for the code of libraries, and for functions that use only these and store nothing."""
    kind, seen = type(value), seen or set()
    if kind in _CONSTANTS or kind is Connect or id(value) in seen:
        return False
    seen.add(id(value))
    if kind is tuple or kind is frozenset:
        return any(may_keep_state(item, seen) for item in value)
    if kind is functools.partial:
        return any(may_keep_state(item, seen) for item in (value.func, *value.args, *value.keywords.values()))
    if kind is types.ModuleType:
        return _gives_access_to_state(value.__name__)
    if kind is types.BuiltinFunctionType:
        return may_keep_state(value.__self__, seen)
    if isinstance(value, type):
        return _gives_access_to_state(value.__module__)
    if kind is types.FunctionType:
        is_users = is_users_module(value.__module__) or is_users_file(value.__code__.co_filename)
        if is_users or "<locals>" in value.__qualname__:
            return _stores(value.__code__) or any(may_keep_state(it, seen) for it in _variables_of(value))
        return _gives_access_to_state(value.__module__)
    return kind.__module__.partition(".")[0] not in _CONSTANT_MODULES and kind.__name__ not in _NUMPY_FUNCTIONS


def _gives_access_to_state(module: object) -> bool:
    """Starling has `get_worker`."""
    name = str(module)
    is_starling = name.partition(".")[0] in ("starling", "distributed") or name.startswith("dask.distributed")
    return is_starling or is_users_module(name)


def _variables_of(function: types.FunctionType) -> Iterator[Any]:
    yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values(), *vars(function).values())
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):
            yield cell.cell_contents
    for instruction in _instructions(function.__code__):
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            yield function.__globals__.get(instruction.argval)
        elif instruction.opname == "IMPORT_NAME" and not _is_library(instruction.argval):
            yield instruction


def _is_library(name: str) -> bool:
    """The client need not have imported it."""
    if (package := name.partition(".")[0]) in sys.modules:
        return not _gives_access_to_state(name) and not _gives_access_to_state(package)
    spec = importlib.util.find_spec(package) if package else None
    return spec is not None and spec.origin is not None and not is_users_file(spec.origin) and package != "distributed"


def _stores(code: types.CodeType) -> bool:
    return any(
        it.opname in _STORES
        or (it.opname == "STORE_DEREF" and it.argval in code.co_freevars)
        or (it.opcode in dis.hasname and it.argval in _REFLECTION)
        for it in _instructions(code)
    )


def _instructions(code: types.CodeType) -> Iterator[dis.Instruction]:
    return (instruction for each in nested_code(code) for instruction in dis.get_instructions(each))
