"""Builds the tasks of `map_overlap` for one block at a time. Dask's layer builds those of all blocks or none."""

from __future__ import annotations

import functools
import itertools
import math
import sys
from collections.abc import Collection
from typing import Any

from starling import _fallbacks
from starling._declines import note_decline


class OverlapLayer:
    """An `ArrayOverlapLayer`. Its tasks are Dask's own tuples, so that a journal finds the same fingerprints."""

    def __init__(self, layer: Any) -> None:
        self.name = f"overlap-{layer.token}"
        self._pieces_name = f"getitem-{layer.token}"
        self._source_name = layer.name
        self._depths = layer.axes
        self.shape = tuple(map(len, layer.chunks))
        """The number of blocks along each axis."""

    def count_pieces(self) -> int:
        """At most so many tasks take a block or a halo from the source."""
        return math.prod(3 * count - 2 if self._depths.get(axis) else count for axis, count in enumerate(self.shape))

    def build_tasks(self, key: tuple[Any, ...]) -> dict[Any, Any]:
        """The task that joins a block with its halos, and those that take these pieces from the source's blocks."""
        layers, arrays = sys.modules["dask.layers"], sys.modules["dask.array.core"]
        block = (self.name, *map(int, key[1:]))
        pieces, shape = layers._expand_keys_around_center(block, self.shape, self._pieces_name, self._depths)
        tasks = {piece: layers.fractional_slice((self._source_name, *piece[1:]), self._depths) for piece in pieces}
        tasks[block] = arrays.concatenate_shaped, pieces, shape
        return tasks


def as_overlap_layer(layer: Any) -> OverlapLayer | None:
    """`None` for any other layer, and for one that Dask must expand."""
    layer_class: Any = getattr(sys.modules.get("dask.layers"), "ArrayOverlapLayer", None)
    if type(layer) is not layer_class or layer.is_materialized():
        return None
    if not _builds_the_tasks_of_dask():
        note_decline("Dask's layer of map_overlap has changed")
        return None
    return OverlapLayer(layer) if layer.chunks and _are_plain(layer.axes.values()) else None


def _are_plain(depths: Collection[Any]) -> bool:
    """`overlap_internal` takes any value."""
    return all(type(depth) is int or (type(depth) is tuple and len(depth) == 2) for depth in depths)


@functools.cache
def _builds_the_tasks_of_dask() -> bool:
    """Compares a layer that has inner and outer blocks, and depths of each kind."""
    shape = 3, 2, 2, 1
    depths = {0: 1, 1: (0, 2), 2: 0, 3: 1}
    with _fallbacks.optional("the lazy lowering of map_overlap"):
        chunks = tuple((2,) * count for count in shape)
        layer_class = sys.modules["dask.layers"].ArrayOverlapLayer
        layer = layer_class(name="source", axes=depths, chunks=chunks, numblocks=shape, token="token")
        own, tasks = OverlapLayer(layer), {}
        for index in itertools.product(*map(range, shape)):
            tasks.update(own.build_tasks((own.name, *index)))
        return tasks == dict(layer)
    return False
