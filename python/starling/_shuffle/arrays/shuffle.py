"""The selection of positions along one axis as exchanges: `shuffle`, and indexing by a list."""

from __future__ import annotations

import itertools
import math
import pickle
import zlib
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from dask.array.chunk import getitem
from dask.array.dispatch import concatenate_lookup, take_lookup

from starling._dask_compat.graphs import Task
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.arrays.grid import (
    BUNDLE_TASKS_PER_PIECE_MAX,
    Axis,
    Bundler,
    Index,
    find_regions,
    grid_tasks,
    group_sources,
    pack,
)

_EXPANSION_MAX: Final = 2
"""Positions may repeat, and a write holds all its pieces at once. It may be so many times as large as a block."""
_LINEAR_PIECES_PER_BLOCK: Final = 4
"""Up to here, Dask's graph is small. It is kept unless at least half of the pieces of an exchange have data."""
_PARTS_PER_PIECE_MAX: Final = 32
"""So many empty parts cost about as much as Dask's task for a piece."""


def shuffle_tasks(
    array: Any,
    source_name: str,
    chunks: Sequence[Sequence[Any]],
    axis: int,
    indexer: Sequence[Sequence[int]],
    sizes: Sequence[int],
    name: str,
    excess_max: float = math.inf,
) -> dict[Any, Task] | None:
    """The tasks of the array `name`, whose blocks of these `sizes` have the positions in `indexer`. None to use Dask's.

    `array` tells the type of the blocks. Reads wait for at most `excess_max` times the sources that they need.
    """
    lists = [np.asarray(positions) for positions in indexer]
    if any(positions.dtype.kind not in "iu" or positions.ndim != 1 for positions in lists):
        return None
    positions, borders = np.concatenate(lists, dtype=np.int64, casting="unsafe"), np.cumsum([0, *chunks[axis]])
    sources = np.searchsorted(borders, positions, side="right") - 1
    if sources.min() < 0 or np.bincount(sources).max() > _EXPANSION_MAX * max(chunks[axis]):
        return None

    # Targets with similar sources become neighbors, which shortens the reaches.
    starts = np.cumsum([0, *sizes])
    targets = np.argsort(np.minimum.reduceat(sources, starts[:-1]), kind="stable").tolist()
    order = np.concatenate([np.arange(starts[target], starts[target + 1]) for target in targets])
    sources, offsets = sources[order], (positions - borders[sources])[order]
    layout = _Layout(sources, offsets, [sizes[target] for target in targets])

    piece_count, block_count = layout.count_pieces(), len(layout.selections) + len(sizes)
    if piece_count <= block_count:
        return None
    if piece_count <= _LINEAR_PIECES_PER_BLOCK * block_count:
        excess_max = min(excess_max, 2)
    reaches = layout.reaches(layout.targets)
    edge_count = sum(len(group.sources) * len(group.bundles) for group in group_sources(reaches, _classify))
    others = math.prod(map(len, chunks)) // len(chunks[axis])
    bundler = Bundler(
        array, [*chunks[:axis], layout.sizes, *chunks[axis + 1 :]], edge_count * others, block_count * others
    )
    bundles = bundler.bundle(axis, (run for _, run in find_regions(reaches)))
    bundle_of = np.repeat(np.arange(len(bundles)), list(map(len, bundles)))[layout.targets]
    plan = Axis([targets[it.start : it.stop] for it in bundles], group_sources(layout.reaches(bundle_of), _classify))
    part_count = sum(len(group.sources) * group.width for group in plan.groups)
    is_sparse = part_count > _PARTS_PER_PIECE_MAX * piece_count or edge_count > excess_max * piece_count
    if is_sparse or sum(group.width for group in plan.groups) > BUNDLE_TASKS_PER_PIECE_MAX * piece_count:
        return None

    writes, reads = layout.write_arguments(plan, bundle_of), layout.read_arguments(plan, bundles)

    def write_call(source: Index) -> tuple[Any, ...]:
        return write_positions, axis, *writes[source[axis]]

    def read_call(bundle: Index) -> tuple[Any, ...]:
        return read_positions, axis, *reads[bundle[axis]]

    axes = [plan if number == axis else Axis.unchanged(len(it)) for number, it in enumerate(chunks)]
    return grid_tasks(source_name, name, axes, write_call, read_call)


def _classify(reach: range) -> tuple[int, int]:
    """Reaches of one class have about the same length and start. Exact classes would have one source each."""
    scale = max(len(reach).bit_length() - 2, 0)
    return scale, reach.start >> scale


def _compact(numbers: Any) -> Any:
    return numbers.astype(np.min_scalar_type(numbers.max()))


class _Layout:
    """Where each selected position comes from and goes to. All arrays have one item for each, in the result's order."""

    def __init__(self, sources: Any, offsets: Any, sizes: list[int]) -> None:
        self._sources, self._offsets, self.sizes = sources, offsets, sizes
        self.targets = np.repeat(np.arange(len(sizes)), sizes)
        order = np.argsort(sources, kind="stable")
        selections = np.split(order, np.flatnonzero(np.diff(sources[order])) + 1)
        self.selections = {int(sources[selection[0]]): selection for selection in selections}
        """The items of each source that has any."""

    def count_pieces(self) -> int:
        return sum(1 + int(np.count_nonzero(np.diff(self.targets[it]))) for it in self.selections.values())

    def reaches(self, bundle_of: Any) -> dict[int, range]:
        return {source: range(bundle_of[it[0]], bundle_of[it[-1]] + 1) for source, it in self.selections.items()}

    def write_arguments(self, plan: Axis, bundle_of: Any) -> dict[int, tuple[Any, ...]]:
        arguments = {}
        for group in plan.groups:
            for source in group.sources:
                selection, first = self.selections[source], group.bundles.start
                piece_sizes = pack(np.bincount(bundle_of[selection] - first).tolist())
                arguments[source] = first, group.width, piece_sizes, _compact(self._offsets[selection])
        return arguments

    def read_arguments(self, plan: Axis, bundles: list[range]) -> list[tuple[Any, ...]]:
        # Pieces arrive in the order of the groups.
        arrivals = [source for group in plan.groups for source in group.sources]
        ranks = np.zeros(max(arrivals) + 1, np.int64)
        ranks[arrivals] = np.arange(len(arrivals))
        starts, arguments = np.cumsum([0, *self.sizes]), []
        for targets in bundles:
            arrival = np.argsort(ranks[self._sources[starts[targets.start] : starts[targets.stop]]], kind="stable")
            arguments.append((_compact(np.argsort(arrival)), tuple(self.sizes[targets.start : targets.stop])))
        return arguments


@PortableFunction
def write_positions(axis: int, first: int, width: int, packed_sizes: bytes, offsets: Any, block: Any) -> list[Any]:
    pieces, offsets, start = [None] * width, offsets.astype(np.intp), 0
    for bundle, size in enumerate(pickle.loads(zlib.decompress(packed_sizes)), first):
        if size:
            selection, start = offsets[start : start + size], start + size
            if type(block) is np.ndarray and block.flags.c_contiguous:
                # Unlike indexing, this gives a contiguous array on any axis.
                pieces[bundle % width] = block.take(selection, axis)
            else:
                pieces[bundle % width] = getitem(block, (*[slice(None)] * axis, selection))
    return pieces


@PortableFunction
def read_positions(axis: int, order: Any, sizes: Sequence[int], *exchanges: list[Any]) -> Any:
    # `order` has the position of each item in the concatenation of the pieces.
    pieces = [piece for exchange in exchanges for piece in exchange if piece is not None]
    if len(pieces) == len(sizes) == 1:
        return pieces[0]
    kind = type(max(pieces, key=lambda piece: getattr(piece, "__array_priority__", 0)))
    whole, order = concatenate_lookup.dispatch(kind)(pieces, axis=axis), order.astype(np.intp)
    ends, targets = np.cumsum([piece.shape[axis] for piece in pieces]), []
    for start, stop in itertools.pairwise([0, *itertools.accumulate(sizes)]):
        selection = order[start:stop]
        first, last = np.searchsorted(ends, [selection.min(), selection.max()], side="right")
        if first == last and kind is not np.ndarray:
            # As in Dask, a target with one source keeps what `take` drops, such as the fill value of a masked array.
            offsets = selection - (ends[first] - pieces[first].shape[axis])
            targets.append(getitem(pieces[first], (*[slice(None)] * axis, offsets)))
        else:
            targets.append(take_lookup(whole, selection, axis=axis))
    return targets if len(targets) > 1 else targets[0]
