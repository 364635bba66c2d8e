"""Keeps the records, and finds that of a function."""

from __future__ import annotations

import dataclasses
import sys
import types
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat.known_functions.record import Access, KnownFunction, Rule

UFUNC: Final = "numpy:ufunc"
"""The name of the record that all of NumPy's elementwise functions share."""

ARRAY_MODULES: Final = (
    "dask.array",
    "flox",
    "numbagg",
    "numpy",
    "scipy",
    "starling._blocks",
    "starling._dask_compat.known_functions",
    "starling._shuffle.arrays",
    "xarray",
    "xclim",
    "xgcm",
    "xhistogram",
    "xskillscore",
)
"""The prefixes of the modules whose records are loaded on demand. Frames and bags are spared that 0.1 s."""

_records: Final[dict[str, KnownFunction]] = {}
_loaders: Final[list[Callable[[], object]]] = []
_found: Final[dict[int, tuple[str, object]]] = {}
"""The name of each member of a module that has been found, by its id. The entry keeps it alive."""


def register(*records: KnownFunction) -> tuple[KnownFunction, ...]:
    """Adds records, and returns them."""
    for record in records:
        if record.name in _records:
            raise ValueError(f"{record.name} already has a record")
        _records[record.name] = record
    return records


def add_rule(record: KnownFunction, rule: Rule) -> None:
    """Completes the record of a reader, a writer or an operator."""
    _records[record.name] = dataclasses.replace(record, rule=rule)


def register_with_numpy(load: Callable[[], object]) -> None:
    """`load` imports modules that need NumPy and register records. It is called at the first function of arrays."""
    _loaders.append(load)


def _load_pending() -> None:
    if _loaders and sys.modules.get("numpy") is not None:
        # A loader stays in the list while it runs, so that another thread waits for the same import.
        for load in list(_loaders):
            load()
        _loaders.clear()


def all_records() -> list[KnownFunction]:
    _load_pending()
    return list(_records.values())


def known_name(function: object) -> str | None:
    """The name in the function's record, if it has one."""
    record = record_of(function)
    return None if record is None else record.name


def record_by_name(function: object) -> KnownFunction | None:
    """Like :func:`record_of`, but trusts the name, since a function that has travelled by value has no identity. This
    looks up no attribute of a user's object, and loads no rules."""
    named = function if type(function) is types.FunctionType else type(function)
    return _records.get(f"{str(named.__module__).partition('.')[0]}:{named.__qualname__}")


def record_of(function: Any) -> KnownFunction | None:
    """The record of a function, a class, or an instance of a known class. A partial or composed function has none, and
    neither has a wrapper that has taken a known name."""
    entry = _found.get(id(function))
    if entry is not None:
        return _records[entry[0]]
    kind = type(function)
    if kind.__name__ == "methodcaller" and kind.__module__ == "dask.utils":
        return _records.get(f"dask:M.{function.method}")
    if kind.__name__ == "ufunc" and kind.__module__ == "numpy":
        _load_pending()
        is_elementwise = function.signature is None and function.nout == 1
        is_numpys = getattr(sys.modules["numpy"], function.__name__, None) is function
        if not (is_elementwise and is_numpys and UFUNC in _records):
            return None
        _found[id(function)] = UFUNC, function
        return _records[UFUNC]
    return _record_of_member(function) or _record_of_member(kind)


def _record_of_member(function: object) -> KnownFunction | None:
    module = getattr(function, "__module__", None)
    path = getattr(function, "__qualname__", getattr(function, "__name__", None))
    if type(module) is not str or type(path) is not str:
        return None
    if _loaders and module.startswith(ARRAY_MODULES):
        _load_pending()
    record = _records.get(f"{module.partition('.')[0]}:{path}")
    if record is None or (record.modules and module not in record.modules):
        return None
    member = _find_member(module, path)
    # Dask curries some of its functions.
    if function is member or function is getattr(member, "func", None):
        _found[id(function)] = record.name, function
        return record
    # Each access to a class method gives a new object.
    if type(function) is types.MethodType and function == member:
        return record
    # The wrapper of a writer, or the method of its subclass, still writes. Nothing else is known of it.
    if record.access is Access.WRITES:
        return KnownFunction(record.name, access=Access.WRITES, writing=record.writing, writer=record.writer)
    return None


def _find_member(module: str, path: str) -> object:
    member: object = sys.modules.get(module)
    for name in path.split("."):
        member = getattr(member, name, None)
    return member


def find_function(name: str) -> Any:
    """The function of the record with this name. Raises `LookupError` unless one of its modules is imported and has
    it."""
    _load_pending()
    for module in _records[name].modules:
        member = _find_member(module, name.partition(":")[2])
        if member is not None:
            return member
    raise LookupError(f"no imported module has {name}")
