"""Robust pickling of exceptions.

Pickle recreates an exception by calling its class with its `args`, which fails if the constructor takes different
arguments. Such exceptions are rebuilt without calling the constructor.
"""

from __future__ import annotations

import contextlib
import pickle
import types
from collections.abc import Callable
from typing import Any, Final

import cloudpickle

from starling._protocol.reducers import LoadsAs

_VALUE_BYTES_MAX: Final = 2048
"""The size to which arguments and attributes are truncated if the exception is too large."""


def dumps(error: BaseException, max_bytes: int) -> bytes:
    """Pickles an exception into at most `max_bytes`. Returns empty bytes if that is impossible."""
    for change in (None, lambda value: value, _truncate):
        with contextlib.suppress(Exception):
            pickled: bytes = cloudpickle.dumps(_reduced(error, change) if change else error, protocol=5)
            if len(pickled) <= max_bytes and isinstance(loaded := pickle.loads(pickled), BaseException):
                has_constructor = isinstance(type(error).__init__, types.FunctionType)
                if change is None and (not has_constructor or str(loaded) == str(error)):
                    return pickled
                # Its `__str__` may need the members of an attribute that is now a string.
                if change is not None and (_can_print(loaded) or not _can_print(error)):
                    return pickled
    return b""


def _can_print(error: BaseException) -> bool:
    try:
        str(error)
    except Exception:
        return False
    return True


def _reduced(error: BaseException, change: Callable[[Any], Any]) -> LoadsAs:
    """Unpickles as an exception of the same class, with `change` applied to each argument and attribute."""
    _, args, *state = _builtin_base(type(error)).__reduce__(error)
    attributes = {name: change(value) for name, value in (state[0] if state else {}).items()}
    return LoadsAs(_assemble, type(error), tuple(map(change, args)), attributes)


def _builtin_base(kind: type[BaseException]) -> Any:
    return next(base for base in kind.__mro__ if base.__module__ == "builtins" and issubclass(base, BaseException))


def _assemble(kind: type[BaseException], args: tuple[Any, ...], attributes: dict[str, Any]) -> BaseException:
    """Referenced by pickles: creates an exception without calling its class's constructor."""
    error: BaseException = _builtin_base(kind).__new__(kind, *args)
    _builtin_base(kind).__init__(error, *args)
    for name, value in attributes.items():
        # The class may be frozen.
        object.__setattr__(error, name, value)
    return error


def _truncate(value: Any) -> Any:
    """Returns a small, picklable value unchanged, and otherwise a prefix of the value or of its `repr`. A named
    tuple, such as the request in an error of aiohttp, keeps its fields."""
    if isinstance(value, (str, bytes)):
        return value[:_VALUE_BYTES_MAX]
    with contextlib.suppress(Exception):
        if len(cloudpickle.dumps(value, protocol=5)) <= _VALUE_BYTES_MAX:
            return value
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        with contextlib.suppress(Exception):
            fields = tuple.__new__(type(value), map(_truncate, value))
            if len(cloudpickle.dumps(fields, protocol=5)) <= 2 * _VALUE_BYTES_MAX:
                return fields
    return repr(value)[:_VALUE_BYTES_MAX]
