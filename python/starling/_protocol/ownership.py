"""Copies an array that a user's code has returned, if that code may still change it.

A user's function or data source may return a buffer that it overwrites in its next call. Such memory is *borrowed*.
Memory that only the task refers to is *owned*. Reference counts tell the two apart, so a freshly allocated array is
never copied.

The functions take the value in a `holder`: a list whose only item is the value. The caller must keep no other reference
to the value, or it counts as borrowed.
"""

from __future__ import annotations

import sys
import weakref
from typing import Any, Final

_IMMUTABLE: Final = frozenset((type(None), bool, int, float, complex, str, bytes, slice))
_TUPLE_LENGTH_MAX: Final = 16
"""The longest tuple whose items `own` examines. Checking each item of a long tuple would take too much time."""


def is_owned(holder: list[Any]) -> bool:
    """True if the value is immutable, or is an array whose memory nothing but `holder` refers to. False if unknown."""
    kind = type(holder[0])
    if kind in _IMMUTABLE:
        return True
    numpy = sys.modules.get("numpy")
    if numpy is None:
        return False
    if kind is numpy.ndarray:
        return not holder[0].dtype.hasobject and _is_exclusive(holder)
    return issubclass(kind, (numpy.number, numpy.bool_))


def own(holder: list[Any]) -> bool:
    """Replaces the value in `holder` by a copy, unless it is already owned.

    Returns False if the value may still be borrowed, because there is no cheap way to copy it.
    """
    if is_owned(holder):
        return True
    if type(holder[0]) is tuple and len(holder[0]) <= _TUPLE_LENGTH_MAX:
        items = [[item] for item in holder.pop()]
        are_owned = list(map(own, items))
        holder.append(tuple(item for (item,) in items))
        return all(are_owned)
    if not _can_copy(holder[0]):
        return False
    copy = holder[0].copy("K")
    copy.flags.writeable = holder[0].flags.writeable
    holder[0] = copy
    return True


def _is_exclusive(holder: list[Any]) -> bool:
    """True if nothing else refers to the array, or to any array in its chain of `base` attributes.

    The chain must end in an array that owns its data, or in immutable `bytes`.
    """
    numpy = sys.modules["numpy"]
    # Reference counts vary between Python versions, so compare with an object that has exactly one holder.
    baseline_holder = [object()]
    baseline = baseline_holder[0]
    array = holder[0]
    while type(array) is numpy.ndarray:
        if sys.getrefcount(array) != sys.getrefcount(baseline) or weakref.getweakrefcount(array):
            return False
        if array.base is None:
            return bool(array.flags.owndata)
        array = array.base
    return type(array) is bytes


def _can_copy(value: Any) -> bool:
    if type(value).__module__.partition(".")[0] != "numpy" or type(value).__name__ not in ("ndarray", "MaskedArray"):
        return False
    span = value.itemsize
    for length, stride in zip(value.shape, value.strides, strict=True):
        span += (length - 1) * abs(stride)
    # The copy of a broadcast array, or of sliding windows, may be many times as large.
    return not value.dtype.hasobject and (not value.size or value.nbytes <= span)
