"""Selects positions along one axis of an array by exchanges. This serves `shuffle`, and indexing by a list.

`grid.py` defines reaches, regions and groups. Workers run `write_positions` and `read_positions`.
"""

from __future__ import annotations

import itertools
import math
import pickle
import zlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import numpy as np
from dask.array.chunk import getitem
from dask.array.core import Array
from dask.array.dispatch import concatenate_lookup, take_lookup

from starling._dask_compat.graphs import Task
from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.arrays.grid import (
    BUNDLE_TASKS_PER_PIECE_MAX,
    AxisLayout,
    BlockIndex,
    Bundler,
    Chunks,
    FunctionAndArguments,
    build_grid_tasks,
    find_regions,
    group_sources,
    pack_sizes,
)

if TYPE_CHECKING:
    from starling._graph.graph import Key

_Positions: TypeAlias = Sequence[int] | np.ndarray

_EXPANSION_MAX: Final = 2
"""The output of a write may be this many times as large as a block. Positions may repeat, and a write holds all its
pieces at once."""
_LINEAR_PIECES_PER_BLOCK: Final = 4
"""With up to this many pieces for each source and target, Dask's own graph is small."""
_LINEAR_EXCESS_MAX: Final = 2
"""A small graph of Dask is replaced only if at least half of the pieces that the reads wait for have data."""
_PARTS_PER_PIECE_MAX: Final = 32
"""This many empty parts cost about as much as Dask's task for one piece."""


class _WriteArguments(NamedTuple):
    """The arguments of `write_positions` that differ between sources."""

    first_bundle: int
    width: int
    packed_sizes: bytes
    offsets: np.ndarray


class _ReadArguments(NamedTuple):
    """The arguments of `read_positions` that differ between bundles."""

    order: np.ndarray
    target_sizes: tuple[int, ...]


def shuffle_tasks(
    array: Array,
    source_name: str,
    chunks: Chunks,
    axis: int,
    indexer: Sequence[_Positions],
    target_sizes: Sequence[int],
    name: str,
    excess_max: float = math.inf,
) -> dict[Key, Task] | None:
    """Returns the tasks of the array `name`, or None if Dask's own tasks are better.

    The input is the array `source_name` with these `chunks`, whose blocks are like those of `array`. Along `axis`, the
    result has the positions in `indexer`, in blocks of `target_sizes`. Its reads wait for at most `excess_max` times
    the sources that they need.
    """
    routes = _route_positions(chunks[axis], indexer, target_sizes)
    if routes is None:
        return None
    piece_count = routes.count_pieces()
    block_count = len(routes.items_by_source) + len(target_sizes)
    # Dask has a task for each piece, and an exchange has one for each source and target.
    if piece_count <= block_count:
        return None
    if piece_count <= _LINEAR_PIECES_PER_BLOCK * block_count:
        excess_max = min(excess_max, _LINEAR_EXCESS_MAX)

    # An edge is a source for which a target waits, whether or not it has a piece for the target.
    unbundled_reaches = routes.find_reaches(routes.targets)
    edge_count = 0
    for group in group_sources(unbundled_reaches, _classify_reach):
        edge_count += len(group.sources) * len(group.bundles)
    blocks_on_other_axes = math.prod(map(len, chunks)) // len(chunks[axis])
    target_chunks = [*chunks[:axis], routes.target_sizes, *chunks[axis + 1 :]]
    bundler = Bundler(array, target_chunks, edge_count * blocks_on_other_axes, block_count * blocks_on_other_axes)
    bundles = bundler.bundle_axis(axis, (region.bundles for region in find_regions(unbundled_reaches)))

    bundle_by_target = np.repeat(np.arange(len(bundles)), list(map(len, bundles)))
    bundle_by_item = bundle_by_target[routes.targets]
    layout = AxisLayout(
        bundles=[routes.target_blocks[targets.start : targets.stop] for targets in bundles],
        groups=group_sources(routes.find_reaches(bundle_by_item), _classify_reach),
    )
    if edge_count > excess_max * piece_count or _has_too_many_parts(layout, piece_count):
        return None

    writes = routes.plan_writes(layout, bundle_by_item)
    reads = routes.plan_reads(layout, bundles)

    def write_call(source: BlockIndex) -> FunctionAndArguments:
        return write_positions, axis, *writes[source[axis]]

    def read_call(bundle: BlockIndex) -> FunctionAndArguments:
        return read_positions, axis, *reads[bundle[axis]]

    layouts = [layout if number == axis else AxisLayout.unchanged(len(sizes)) for number, sizes in enumerate(chunks)]
    return build_grid_tasks(source_name, name, layouts, write_call, read_call)


def _route_positions(
    source_sizes: Sequence[int], indexer: Sequence[_Positions], target_sizes: Sequence[int]
) -> _Routes | None:
    """Finds the source of each position. Returns None unless all are non-negative integers without many repeats."""
    arrays = [np.asarray(positions) for positions in indexer]
    if any(positions.dtype.kind not in "iu" or positions.ndim != 1 for positions in arrays):
        return None
    positions = np.concatenate(arrays, dtype=np.int64, casting="unsafe")
    source_starts = np.cumsum([0, *source_sizes])
    sources = np.searchsorted(source_starts, positions, side="right") - 1
    if sources.min() < 0 or np.bincount(sources).max() > _EXPANSION_MAX * max(source_sizes):
        return None
    offsets = positions - source_starts[sources]

    # The targets are sorted by their first source. Those with similar sources become neighbors, which shortens reaches.
    target_starts = np.cumsum([0, *target_sizes])
    first_sources = np.minimum.reduceat(sources, target_starts[:-1])
    target_blocks = np.argsort(first_sources, kind="stable").tolist()
    order = np.concatenate([np.arange(target_starts[block], target_starts[block + 1]) for block in target_blocks])
    sorted_sizes = [target_sizes[block] for block in target_blocks]
    return _Routes(sources[order], offsets[order], target_blocks, sorted_sizes)


def _has_too_many_parts(layout: AxisLayout, piece_count: int) -> bool:
    """True if so many parts would be empty that Dask's task for each piece is cheaper."""
    written_part_count = sum(len(group.sources) * group.width for group in layout.groups)
    if written_part_count > _PARTS_PER_PIECE_MAX * piece_count:
        return True
    return layout.count_parts() > BUNDLE_TASKS_PER_PIECE_MAX * piece_count


def _classify_reach(reach: range) -> tuple[int, int]:
    """Returns a value that is equal for reaches of about the same length and start.

    If only equal reaches shared a group, as in a rechunk, nearly every source would be an exchange of its own.
    """
    # The start is rounded down to a multiple of a power of two, which is between a quarter and half of the length.
    scale = max(len(reach).bit_length() - 2, 0)
    return scale, reach.start >> scale


def _narrow_integers(numbers: np.ndarray) -> np.ndarray:
    """Converts non-negative integers to the smallest dtype that holds them, since they are sent with the tasks."""
    return numbers.astype(np.min_scalar_type(numbers.max()))


class _Routes:
    """Where each selected position comes from and goes to.

    An *item* is one selected position. Items are sorted by target, and the targets are numbered in that order, which
    may differ from the order of the result's blocks.
    """

    def __init__(
        self, sources: np.ndarray, offsets: np.ndarray, target_blocks: list[int], target_sizes: list[int]
    ) -> None:
        self._sources = sources
        """The source of each item."""
        self._offsets = offsets
        """The position of each item within its source."""
        self.targets = np.repeat(np.arange(len(target_sizes)), target_sizes)
        """The target of each item."""
        self.target_blocks = target_blocks
        """The position of each target among the result's blocks."""
        self.target_sizes = target_sizes
        self.items_by_source: dict[int, np.ndarray] = {}
        """The items of each source that has any, in ascending order."""
        sorted_items = np.argsort(sources, kind="stable")
        source_changes = np.flatnonzero(np.diff(sources[sorted_items])) + 1
        for items in np.split(sorted_items, source_changes):
            self.items_by_source[int(sources[items[0]])] = items

    def count_pieces(self) -> int:
        """Returns the number of pairs of a source and a target that have an item in common."""
        count = 0
        for items in self.items_by_source.values():
            target_changes = np.count_nonzero(np.diff(self.targets[items]))
            count += 1 + int(target_changes)
        return count

    def find_reaches(self, bundle_by_item: np.ndarray) -> dict[int, range]:
        """Returns the reach of each source that has items."""
        reaches = {}
        for source, items in self.items_by_source.items():
            reaches[source] = range(bundle_by_item[items[0]], bundle_by_item[items[-1]] + 1)
        return reaches

    def plan_writes(self, layout: AxisLayout, bundle_by_item: np.ndarray) -> dict[int, _WriteArguments]:
        """Returns the arguments of each source's write."""
        writes = {}
        for group in layout.groups:
            first_bundle = group.bundles.start
            for source in group.sources:
                items = self.items_by_source[source]
                piece_sizes = np.bincount(bundle_by_item[items] - first_bundle).tolist()
                offsets = _narrow_integers(self._offsets[items])
                writes[source] = _WriteArguments(first_bundle, group.width, pack_sizes(piece_sizes), offsets)
        return writes

    def plan_reads(self, layout: AxisLayout, bundles: list[range]) -> list[_ReadArguments]:
        """Returns the arguments of each bundle's read. `bundles` has the targets of each."""
        # A read gets its pieces group by group. The rank of a source is its position in that order.
        ranked_sources = []
        for group in layout.groups:
            ranked_sources += group.sources
        rank_by_source = np.zeros(max(ranked_sources) + 1, np.int64)
        rank_by_source[ranked_sources] = np.arange(len(ranked_sources))

        target_starts = np.cumsum([0, *self.target_sizes])
        reads = []
        for targets in bundles:
            sources = self._sources[target_starts[targets.start] : target_starts[targets.stop]]
            items_by_arrival = np.argsort(rank_by_source[sources], kind="stable")
            # The inverse permutation tells where each item is in the concatenated pieces.
            order = _narrow_integers(np.argsort(items_by_arrival))
            reads.append(_ReadArguments(order, tuple(self.target_sizes[targets.start : targets.stop])))
        return reads


@PortableFunction
def write_positions(
    axis: int, first: int, width: int, packed_sizes: bytes, offsets: np.ndarray, block: Any
) -> list[Any]:
    # The shuffle write: returns the piece of the block for each of `width` parts, or None if it is empty. The sizes are
    # those of the pieces for the bundles from `first` on. `offsets` has the positions in the block, piece by piece.
    pieces: list[Any] = [None] * width
    offsets = offsets.astype(np.intp)
    sizes = pickle.loads(zlib.decompress(packed_sizes))
    start = 0
    for bundle, size in enumerate(sizes, first):
        if not size:
            continue
        selection = offsets[start : start + size]
        start += size
        if type(block) is np.ndarray and block.flags.c_contiguous:
            # Unlike indexing, `take` gives a contiguous array for any axis.
            pieces[bundle % width] = block.take(selection, axis)
        else:
            index = (slice(None),) * axis + (selection,)
            pieces[bundle % width] = getitem(block, index)
    return pieces


@PortableFunction
def read_positions(axis: int, order: np.ndarray, sizes: Sequence[int], *exchanges: list[Any]) -> Any:
    # The shuffle read: returns the target of a bundle, or a list of targets if it has several. `sizes` are those of the
    # targets, and `order` has the position of each of their items in the concatenated pieces.
    pieces = [piece for piece in itertools.chain(*exchanges) if piece is not None]
    if len(pieces) == 1 and len(sizes) == 1:
        return pieces[0]
    # As in Dask, the type with the highest priority concatenates pieces of different types.
    array_type = type(max(pieces, key=lambda piece: getattr(piece, "__array_priority__", 0)))
    whole = concatenate_lookup.dispatch(array_type)(pieces, axis=axis)
    order = order.astype(np.intp)
    piece_ends = np.cumsum([piece.shape[axis] for piece in pieces])
    targets = []
    for start, stop in itertools.pairwise([0, *itertools.accumulate(sizes)]):
        selection = order[start:stop]
        first, last = np.searchsorted(piece_ends, [selection.min(), selection.max()], side="right")
        if first == last and array_type is not np.ndarray:
            # As in Dask, a target with one source keeps what `take` drops, such as the fill value of a masked array.
            piece_start = piece_ends[first] - pieces[first].shape[axis]
            index = (slice(None),) * axis + (selection - piece_start,)
            targets.append(getitem(pieces[first], index))
        else:
            targets.append(take_lookup(whole, selection, axis=axis))
    return targets if len(targets) > 1 else targets[0]
