"""Removes the locks of the cached properties of Dask's expressions, as Python 3.12 has done for all classes.

In earlier releases, all instances share a property's lock. Dask holds that of `divisions` while it waits for the sample
of a sort, which deadlocks if another thread must read any expression's `divisions` to submit the input of that sort.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import weakref
from typing import Final

_unlocked_classes: Final[weakref.WeakSet[type]] = weakref.WeakSet()


def remove_property_locks() -> None:
    """Covers the classes that are defined so far. Two threads may then both compute a property."""
    frame_expr = getattr(sys.modules.get("dask.dataframe.dask_expr._expr"), "Expr", None)
    if frame_expr is None or sys.version_info >= (3, 12):
        return
    # The last class before `object` is the base of all expressions.
    classes = [frame_expr.__mro__[-2]]
    while classes:
        cls = classes.pop()
        classes += cls.__subclasses__()
        if cls not in _unlocked_classes:
            # Some properties are those of mixins.
            for base in reversed(cls.__mro__):
                _unlock_class(base)


def _unlock_class(cls: type) -> None:
    if cls not in _unlocked_classes:
        for member in list(vars(cls).values()):
            if isinstance(member, functools.cached_property):
                vars(member)["lock"] = contextlib.nullcontext()
        _unlocked_classes.add(cls)
