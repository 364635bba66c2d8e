"""The functions that `selections/` puts into a program. Reports show them, so they have the names of Dask's."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks import positions
from starling._blocks.engine import lazy, passes
from starling._blocks.engine.lazy import Array
from starling._blocks.positions import Part
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import Access, CallRole, KnownFunction, ReaderSource, Rule, register

_BORROWED_ELEMENTS_MIN: Final = 16 * 1024
"""The steps after a lazy copy are native, which takes longer than NumPy for a smaller array."""


class BlockPart(NamedTuple):
    block_index: tuple[int | slice, ...]
    """Selects the block from its source. It has an item for each axis, and no negative step."""
    part: Part


def getter(source: Any, index: BlockPart, asarray: bool = True, lock: object = None) -> object:
    """Lets the library read the bounds of the part. Most are slow with lists, or refuse them."""
    import dask.array.core

    bounds = list(map(positions.bounds_of, index.part))
    remaining = iter(bounds)
    narrowed: list[object] = []
    for item, length in zip(index.block_index, source.shape, strict=True):
        if isinstance(item, slice):
            narrowed.append(positions.as_index(positions.compose(range(length)[item], next(remaining))))
        else:
            narrowed.append(item)
    block = dask.array.core.getter(source, tuple(narrowed), asarray, lock)
    return positions.crop(block, tuple(map(positions.locate, index.part, bounds)))


def getitem(block: Array, index: Any) -> object:
    """Dask copies a small selection to C order, but would take this one for most of its block."""
    return block[index].copy()


def _getitem_lazily(_: Original, block: object, index: Any) -> object:
    if type(block) is lazy.Lazy and all(item is positions.EVERYTHING for item in index):
        return lazy.borrow(lazy.as_block(block))
    selected = passes.force(block)[index]
    if lazy.is_plain(selected) and np.size(selected) >= _BORROWED_ELEMENTS_MIN:
        return lazy.borrow(selected)
    return selected.copy()


READ_PART: Final = KnownFunction(
    "starling:getter",
    modules=(__name__,),
    changes_arguments=False,
    access=Access.READS,
    source=ReaderSource.ARRAY,
    role=CallRole.READS_BLOCK,
)
"""`storage.py` adds its rule."""
register(READ_PART)
pure(__name__, "getitem", Rule(_getitem_lazily, lambda _, block: example(block, (1, [3, 0])), is_for_any_size=True))
# It is no call of the user's graph, so reports leave it out.
pure(positions.__name__, "crop", role=CallRole.COLLECTS)
