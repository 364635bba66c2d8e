"""Selects all groups of an xarray `groupby` by one shuffle.

xarray indexes an array once for each group. With Dask's indexing, each group would have a task for its piece of every
source. Here the first group shuffles the whole array, and each group is then a range of the result's blocks.
"""

from __future__ import annotations

import functools
import itertools
import math
from typing import Any, Final, NamedTuple

import numpy as np
from dask.array.core import Array
from dask.array.slicing import take
from dask.base import tokenize
from dask.highlevelgraph import HighLevelGraph

from starling._dask_compat.graphs import Alias
from starling._shuffle.arrays.shuffle import shuffle_tasks

_EXCESS_MAX: Final = 4
"""A group may depend on this many times the sources that it needs. A program that computes its groups one by one
computes these sources again for each."""


class _ShuffledArray(NamedTuple):
    array: Array
    """All groups, one after the other."""
    blocks_by_group: dict[int, range]
    """The blocks of each group along the shuffled axis. A group is identified by its first position."""


class GroupSelector:
    """Indexes arrays by the groups of a `GroupBy`. The results have the same chunks as with Dask's indexing."""

    def __init__(self, groupby: Any) -> None:
        self._groupby = groupby
        self._shuffled: dict[tuple[str, int], _ShuffledArray | None] = {}
        """By the name of an array and the axis. None if Dask has to index that array."""

    @functools.cached_property
    def _groups(self) -> dict[int, np.ndarray]:
        """The positions of each group, by the first of them. It omits slices, which need no exchange."""
        groups = {}
        for positions in self._groupby.groups.values():
            if isinstance(positions, list) and positions:
                groups[int(positions[0])] = np.asarray(positions)
        return groups

    def select(self, array: Array, index: object) -> Array | None:
        """Returns `array[index]` if the index selects a group, or None to leave the indexing to Dask."""
        if type(index) is not tuple:
            return None
        indexed_axes = [axis for axis, item in enumerate(index) if not _selects_everything(item)]
        if len(indexed_axes) != 1:
            return None
        (axis,) = indexed_axes
        positions = index[axis]
        if not isinstance(positions, np.ndarray):
            return None
        if positions.ndim != 1 or not len(positions) or positions.dtype.kind not in "iu":
            return None
        first_position = int(positions[0])
        if first_position not in self._groups or not np.array_equal(positions, self._groups[first_position]):
            return None
        if (array.name, axis) not in self._shuffled:
            self._shuffled[array.name, axis] = self._shuffle_by_group(array, axis)
        shuffled = self._shuffled[array.name, axis]
        if shuffled is None:
            return None
        return _select_blocks(shuffled.array, axis, shuffled.blocks_by_group[first_position])

    def _shuffle_by_group(self, array: Array, axis: int) -> _ShuffledArray | None:
        """Sorts an axis of the array by group. Returns None if an exchange is impossible, or would not help."""
        chunks = array.chunks
        groups = list(self._groups.values())
        source_count = len(chunks[axis])
        if len(groups) < 2 or source_count < 2:
            return None
        length = array.shape[axis]
        if math.isnan(length) or length < source_count or max(group.max() for group in groups) >= length:
            return None

        target_sizes: list[int] = []
        blocks_by_group = {}
        for first_position, positions in self._groups.items():
            # Given a second axis without blocks, Dask chooses the chunks and creates no tasks.
            group_chunks, _ = take("group-0", array.name, (chunks[axis], ()), positions, 0)
            group_sizes, _ = group_chunks
            first_block = len(target_sizes)
            target_sizes += group_sizes
            blocks_by_group[first_position] = range(first_block, len(target_sizes))

        name = f"groupby-{tokenize(array, axis, np.concatenate(groups), target_sizes)}"
        tasks = shuffle_tasks(array, array.name, chunks, axis, groups, target_sizes, name, _EXCESS_MAX)
        if not tasks:
            return None
        graph = HighLevelGraph.from_collections(name, tasks, dependencies=[array])
        target_chunks = (*chunks[:axis], tuple(target_sizes), *chunks[axis + 1 :])
        return _ShuffledArray(Array(graph, name, target_chunks, meta=array), blocks_by_group)


def _selects_everything(item: object) -> bool:
    return isinstance(item, slice) and item == slice(None)


def _select_blocks(array: Array, axis: int, blocks: range) -> Array:
    """Returns a range of blocks along one axis. Unlike `array.blocks`, this spends no time on the other blocks."""
    name = f"getitem-{tokenize(array.name, blocks.start)}"
    selected_sizes = array.chunks[axis][blocks.start : blocks.stop]
    chunks = (*array.chunks[:axis], selected_sizes, *array.chunks[axis + 1 :])
    positions_by_axis = [range(len(sizes)) for sizes in chunks]
    aliases = {}
    for index in itertools.product(*positions_by_axis):
        key = (name, *index)
        source_key = (array.name, *index[:axis], blocks[index[axis]], *index[axis + 1 :])
        aliases[key] = Alias(key, source_key)
    graph = HighLevelGraph.from_collections(name, aliases, dependencies=[array])
    return Array(graph, name, chunks, meta=array)
