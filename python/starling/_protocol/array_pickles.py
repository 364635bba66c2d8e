"""Out-of-band pickling for the arrays that NumPy would copy in band: non-contiguous arrays, such as the rows of one
shuffle partition, and `datetime64` or `timedelta64` arrays.

The pickles refer only to NumPy functions, so every release can load them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final

from starling._protocol.reducers import LoadsAs

_BUFFER_MIN: Final = 16 * 1024
"""The size in bytes from which an out-of-band buffer is faster than the in-band copies."""


def reducers() -> dict[type, Callable[[Any], Any]]:
    """The entries for a pickler's `dispatch_table`. Without NumPy in this process there are none."""
    array_type = getattr(sys.modules.get("numpy"), "ndarray", None)
    return {} if array_type is None else {array_type: _reduce}


def _reduce(array: Any) -> Any:
    kind = array.dtype.kind
    if array.nbytes < _BUFFER_MIN or kind not in "biufcmM" or not array.dtype.isnative:
        return array.__reduce_ex__(5)
    is_time = kind in "mM"
    # NumPy's own pickles of these arrays load as writable ones.
    if not array.flags.forc or (is_time and not array.flags.writeable):
        if any(stride == 0 and length > 1 for stride, length in zip(array.strides, array.shape, strict=True)):
            distinct = array[tuple(slice(None if stride else 1) for stride in array.strides)]
            return type(array).copy, (LoadsAs(sys.modules["numpy"].broadcast_to, distinct, array.shape),)
        array = array.copy()
    return (type(array).view, (array.view("i8"), array.dtype)) if is_time else array.__reduce_ex__(5)


def is_exclusive(buffer: object) -> bool:
    """True if this pickle buffer covers an array's entire memory, and nothing else references that array."""
    owner = getattr(buffer, "obj", None)
    numpy: Any = sys.modules.get("numpy")
    if not isinstance(buffer, memoryview) or type(owner) is not getattr(numpy, "ndarray", None):
        return False
    # Reference counts vary between Python versions, so compare with an array that has exactly one holder.
    holder = memoryview(numpy.empty(1))
    baseline = holder.obj
    while type(owner) is numpy.ndarray and sys.getrefcount(owner) == sys.getrefcount(baseline):
        array: Any = owner
        if array.flags.owndata and array.nbytes == len(buffer):
            return True
        owner = array.base
    return False
