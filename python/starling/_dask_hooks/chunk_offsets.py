"""Shares the offsets of chunks among arrays with the same long axis.

Dask adds up the sizes of chunks in Python, for each variable and each selection. With decades of hourly maps, that is
a third of the time that a data set takes to open.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable
from typing import Final

from starling._dask_compat import patching

_CHUNKS_MIN: Final = 1024
_AXES_MAX: Final = 8


def _cumsum(original: Callable[[object, bool], object], /, seq: object, initial_zero: bool) -> object:
    """Runs only if Dask's own cache, which compares tuples by identity, has no entry."""
    sizes = getattr(seq, "wrapped", seq)
    # Floats and NumPy's integers compare equal to Python's, but their sums have other types.
    if type(sizes) is tuple and len(sizes) >= _CHUNKS_MIN and set(map(type, sizes)) == {int}:
        offsets = _offsets_of(sizes)
        return offsets if initial_zero else offsets[1:]
    return original(seq, initial_zero)


@functools.lru_cache(_AXES_MAX)
def _offsets_of(sizes: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(itertools.accumulate(sizes, initial=0))


WRAPPERS: Final[dict[str, patching.Wrapper]] = {"chunk_offsets": _cumsum}
