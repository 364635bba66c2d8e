"""A restricted unpickler, which loads pickles from other nodes without executing code.

A pickle can call any function. So data that the user did not explicitly request, such as events and versions, is loaded
here. The format remains pickle, which every release writes and reads.
"""

from __future__ import annotations

import io
import pickle
import pickletools
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from starling._protocol.wire import Buffer

Resolve: TypeAlias = Callable[[str, str], Any]
"""Returns a stub for a `(module, name)` that a pickle refers to, or raises an exception."""

_DATA_OPCODES: Final = frozenset(
    """PROTO FRAME STOP MARK MEMOIZE BINGET LONG_BINGET NONE NEWTRUE NEWFALSE BININT BININT1 BININT2 LONG1 LONG4
    BINFLOAT SHORT_BINUNICODE BINUNICODE SHORT_BINBYTES BINBYTES EMPTY_TUPLE TUPLE TUPLE1 TUPLE2 TUPLE3 EMPTY_LIST
    APPEND APPENDS EMPTY_DICT SETITEM SETITEMS EMPTY_SET ADDITEMS FROZENSET""".split()  # noqa: SIM905
)
"""The opcodes with which protocol 5 writes built-in data."""
_OBJECT_OPCODES: Final = _DATA_OPCODES | {"STACK_GLOBAL", "REDUCE", "NEWOBJ", "BUILD"}


class NotPlainError(ValueError):
    """A pickle is corrupt, or contains more than built-in data."""


def loads(pickled: Buffer, resolve: Resolve | None = None) -> Any:
    """Loads a pickle of numbers, strings, bytes and built-in containers.

    With `resolve`, the pickle may also refer to classes and functions. It can call and modify their stubs, so those
    must be fresh objects without side effects.
    """
    data, allowed = bytes(pickled), _DATA_OPCODES if resolve is None else _OBJECT_OPCODES
    try:
        for opcode, _, _ in pickletools.genops(data):
            if opcode.name not in allowed:
                raise pickle.UnpicklingError(f"it has the opcode {opcode.name}")
        return _Unpickler(data, resolve).load()
    except Exception as error:
        raise NotPlainError(f"the pickle is not plain data: {error}") from None


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, resolve: Resolve | None) -> None:
        super().__init__(io.BytesIO(data))
        self._resolve = resolve

    def find_class(self, module: str, name: str) -> Any:
        if self._resolve is None:
            raise pickle.UnpicklingError(f"it names {module}.{name}")
        return self._resolve(module, name)
