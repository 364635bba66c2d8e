"""Tells the sources of arrays whose reads may run any code, and so may reuse a buffer."""

from __future__ import annotations

from typing import Final

from starling._dask_compat.sources import Repeat, class_name, repeat_for

_IN_MEMORY: Final = ("numpy.MaskedArray", "numpy.memmap", "numpy.ndarray")


def is_foreign_source(source: object) -> bool:
    return class_name(source) not in _IN_MEMORY and repeat_for(source) is Repeat.NOTHING
