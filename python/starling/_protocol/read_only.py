"""Values that the program has declared read-only. Such a value loads as itself, and the loader learns of the mark."""

from __future__ import annotations

import copy
import threading
import warnings
from typing import Any, Final

from starling._protocol import serialization


def read_only(value: Any) -> ReadOnly:
    """Declares that no task changes this value, so that the tasks of a process can share one object.

    Otherwise each task gets its own copy. Scatter the result, return it from a task, or pass it to `map` as a keyword
    argument. Tasks get the value itself. A change that one of them makes anyway is visible to some of the later ones.

    Parameters
    ----------
    value
        Any object that can be pickled.

    Examples
    --------
    >>> names = client.scatter(read_only({1: ["one"], 2: ["two"]}))
    >>> client.gather(client.map(lambda number, names: names[number], [1, 2], names=names))
    [['one'], ['two']]
    """
    return value if isinstance(value, ReadOnly) else ReadOnly(value)


class ReadOnly:
    """The result of :func:`read_only`."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __reduce__(self) -> tuple[Any, ...]:
        if serialization.pickling.reduce_future is not None:
            advice = "pass client.scatter(read_only(value)) instead"
            warnings.warn(f"read_only has no effect on an argument that is sent with each call: {advice}", stacklevel=1)
        return mark, ((self.value,),)

    def __copy__(self) -> ReadOnly:
        return ReadOnly(self.value)

    def __deepcopy__(self, memo: dict[int, Any]) -> ReadOnly:
        return ReadOnly(copy.deepcopy(self.value, memo))


class _Marks(threading.local):
    values: list[Any] | None = None
    """Collects the read-only values while this thread loads an input."""


marks: Final = _Marks()


def mark(wrapped: tuple[Any]) -> Any:
    """Referenced by pickles: returns the read-only value."""
    if marks.values is not None:
        marks.values.append(wrapped[0])
    return wrapped[0]
