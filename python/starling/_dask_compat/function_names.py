"""The names by which journals know functions and classes, with or without a record. This module imports no Dask."""

from __future__ import annotations

import types
from typing import Any, Final

from starling._dask_compat.known_functions import file_functions
from starling._protocol.portable_functions import PortableFunction


def _group_writers() -> dict[str | None, list[str]]:
    names: dict[str | None, list[str]] = {}
    for record in file_functions.WRITERS:
        names.setdefault(record.writer, []).append(record.name)
    return names


WRITERS: Final = _group_writers()
"""For each method that writes, the :func:`name_of` of the functions in its tasks."""
_NAMED: Final = (type, types.FunctionType, types.MethodType, types.BuiltinFunctionType)


def named_object(value: Any) -> Any:
    """A function or class itself, and the class of any other object."""
    value = value._function if type(value) is PortableFunction else value
    # NumPy's functions are instances of one class.
    return value if isinstance(value, _NAMED) or type(value).__name__ == "_ArrayFunctionDispatcher" else type(value)


def name_of(value: Any) -> str:
    """The package and the qualified name of the :func:`named_object`, such as `dask:load_store_chunk`. Libraries move
    their functions between modules more often than they rename them."""
    named = named_object(value)
    package = str(getattr(named, "__module__", None)).partition(".")[0]
    # Under `python -m starling`, Starling's classes have the module names of Dask's.
    return f"{'starling' if package == 'distributed' else package}:{getattr(named, '__qualname__', '')}"
