"""The groups of an xarray `groupby` as the targets of one exchange.

xarray indexes an array once for each group. By itself, each group would have a task for its piece of every source.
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
"""A program may compute its groups one by one. Each may then compute so many times the sources that it needs."""


class _Shuffled(NamedTuple):
    array: Any
    """All groups, one after the other."""
    blocks: dict[int, range]
    """The blocks of each group, by its first position."""


class GroupSelector:
    """Indexes arrays by the groups of a `GroupBy`. The results have the same chunks as with Dask's indexing."""

    def __init__(self, groupby: Any) -> None:
        self._groupby = groupby
        self._shuffled: dict[tuple[str, int], _Shuffled | None] = {}

    @functools.cached_property
    def _groups(self) -> dict[int, Any]:
        """The positions of each group by the first of them. Groups that are slices need no exchange."""
        return {int(it[0]): np.asarray(it) for it in self._groupby.groups.values() if isinstance(it, list) and it}

    def select(self, array: Any, index: Any) -> Any:
        """`array[index]`, or None to leave that to Dask."""
        if type(index) is not tuple:
            return None
        axes = [axis for axis, item in enumerate(index) if not (isinstance(item, slice) and item == slice(None))]
        if len(axes) != 1 or not isinstance(positions := index[axes[0]], np.ndarray):
            return None
        if positions.ndim != 1 or not len(positions) or positions.dtype.kind not in "iu":
            return None
        (axis,), first = axes, int(positions[0])
        if first not in self._groups or not np.array_equal(positions, self._groups[first]):
            return None
        if (array.name, axis) not in self._shuffled:
            self._shuffled[array.name, axis] = self._shuffle(array, axis)
        if (shuffled := self._shuffled[array.name, axis]) is None:
            return None
        return _select_blocks(shuffled.array, axis, shuffled.blocks[first])

    def _shuffle(self, array: Any, axis: int) -> _Shuffled | None:
        chunks, groups = array.chunks, list(self._groups.values())
        if len(groups) < 2 or len(chunks[axis]) < 2 or math.isnan(length := array.shape[axis]):
            return None
        if length < len(chunks[axis]) or max(group.max() for group in groups) >= length:
            return None
        sizes: list[int] = []
        blocks = {}
        for first, positions in self._groups.items():
            # With an axis that has no blocks, Dask chooses the chunks and creates no tasks.
            (group_sizes, _), _ = take("group-0", array.name, (chunks[axis], ()), positions, 0)
            blocks[first] = range(len(sizes), len(sizes) + len(group_sizes))
            sizes += group_sizes
        name = f"groupby-{tokenize(array, axis, np.concatenate(groups), sizes)}"
        if not (tasks := shuffle_tasks(array, array.name, chunks, axis, groups, sizes, name, _EXCESS_MAX)):
            return None
        graph = HighLevelGraph.from_collections(name, tasks, dependencies=[array])
        return _Shuffled(Array(graph, name, (*chunks[:axis], tuple(sizes), *chunks[axis + 1 :]), meta=array), blocks)


def _select_blocks(array: Any, axis: int, blocks: range) -> Any:
    """Like `array.blocks`, which takes time for all blocks of the array."""
    name = f"getitem-{tokenize(array.name, blocks.start)}"
    chunks = (*array.chunks[:axis], array.chunks[axis][blocks.start : blocks.stop], *array.chunks[axis + 1 :])
    tasks = {
        (name, *index): Alias((name, *index), (array.name, *index[:axis], blocks[index[axis]], *index[axis + 1 :]))
        for index in itertools.product(*(range(len(sizes)) for sizes in chunks))
    }
    return Array(HighLevelGraph.from_collections(name, tasks, dependencies=[array]), name, chunks, meta=array)
