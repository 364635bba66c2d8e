"""Robust pickling of exceptions.

Pickle recreates an exception by calling its class with its `args`, which fails if the constructor takes different
arguments. Such exceptions are rebuilt without calling the constructor.
"""

from __future__ import annotations

import pickle
import types
from collections.abc import Callable
from typing import Any, Final

import cloudpickle

_VALUE_BYTES_MAX: Final = 2048
"""The size to which arguments and attributes are truncated if the exception is too large."""


def dumps(error: BaseException, max_bytes: int) -> bytes:
    """Pickles an exception into at most `max_bytes`. Returns empty bytes if that is impossible."""
    for form in (error, _ExceptionReducer(error, lambda value: value), _ExceptionReducer(error, _truncate)):
        try:
            pickled: bytes = cloudpickle.dumps(form, protocol=5)
            if len(pickled) <= max_bytes and isinstance(loaded := pickle.loads(pickled), BaseException):
                has_constructor = isinstance(type(error).__init__, types.FunctionType)
                if form is not error or not has_constructor or str(loaded) == str(error):
                    return pickled
        except Exception:
            # Try the next form.
            pass
    return b""


class _ExceptionReducer:
    """Unpickles as an exception of the same class, with `change` applied to each argument and attribute."""

    def __init__(self, error: BaseException, change: Callable[[Any], Any]) -> None:
        self._error, self._change = error, change

    def __reduce__(self) -> tuple[Any, ...]:
        kind, change = type(self._error), self._change
        _, args, *state = _builtin_base(kind).__reduce__(self._error)
        attributes = {name: change(value) for name, value in (state[0] if state else {}).items()}
        return _assemble, (kind, tuple(map(change, args)), attributes)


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
    """Returns a small, picklable value unchanged, and otherwise a prefix of the value or of its `repr`."""
    if isinstance(value, (str, bytes)):
        return value[:_VALUE_BYTES_MAX]
    try:
        if len(cloudpickle.dumps(value, protocol=5)) <= _VALUE_BYTES_MAX:
            return value
    except Exception:
        pass
    return repr(value)[:_VALUE_BYTES_MAX]
