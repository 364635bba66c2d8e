"""A rechunk as exchanges. A piece is a *box* of its source: a slice along each axis.

A target waits only for the sources that it overlaps. `_plan_axis` chooses the pieces, for the bundles of
`grid.Bundler`. Workers run `write_block` and `read_boxes`.
"""

from __future__ import annotations

import functools
import itertools
import math
import pickle
import zlib
from collections import OrderedDict, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from dask.array.chunk import getitem
from dask.array.core import Array, concatenate3, reshapelist
from dask.array.rechunk import old_to_new
from dask.array.utils import meta_from_array
from dask.base import tokenize

from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.arrays.grid import (
    BUNDLE_TASKS_PER_PIECE_MAX,
    AxisLayout,
    BlockIndex,
    Bundler,
    Chunks,
    FunctionAndArguments,
    build_grid_tasks,
    group_sources,
    pack_sizes,
)
from starling._shuffle.layers import add_layer

Box: TypeAlias = tuple[slice, ...]
_Overlaps: TypeAlias = Sequence[Sequence[tuple[int, slice]]]
"""What Dask's `old_to_new` gives for one axis: for each target, its sources and its slice of each."""
_WriteAxis: TypeAlias = tuple[int, int, bytes]
"""What a write gets for each axis: its first bundle, the number of parts, and the packed sizes of its pieces."""
_ReadAxis: TypeAlias = tuple[tuple[int, ...], Sequence[int]]
"""What a read gets for each axis: the number of sources in each of its groups, and the sizes of its targets."""

_DENSE_RECHUNKS_MAX: Final = 4096
"""Bounds the memory of `_dense_rechunks`, since nothing reports when an array is no longer used."""


class DenseRechunk(NamedTuple):
    """A rechunk of NumPy arrays of numbers or times. `local_rechunk.py` needs these facts, which the tasks lack."""

    token: str
    item_bytes: int
    piece_bytes: float
    """The mean size of a piece."""


_dense_rechunks: Final[OrderedDict[str, DenseRechunk]] = OrderedDict()
"""The latest dense rechunks, by their tokens. A rechunk that is not listed here stays an exchange."""


class _AxisPlan(NamedTuple):
    layout: AxisLayout
    writes: dict[int, _WriteAxis]
    """By source."""
    reads: list[_ReadAxis]
    """By bundle."""


class UnevenChunksError(Exception):
    """An exchange would have far more parts than the rechunk has pieces."""


def rechunk(array: Array, chunks: Chunks) -> Array | None:
    """Returns the rechunked array, or None if Dask needs only a few tasks for it. May raise `UnevenChunksError`."""
    if array.size == 0:
        return None
    overlaps_by_axis = old_to_new(array.chunks, chunks)
    piece_count = 1
    for overlaps in overlaps_by_axis:
        piece_count *= sum(map(len, overlaps))
    block_count = array.npartitions + math.prod(map(len, chunks))
    # Dask has a task for each piece, and an exchange has one for each source and target.
    if piece_count <= block_count:
        return None

    bundler = Bundler(array, chunks, piece_count, block_count)
    plans = []
    for axis, overlaps in enumerate(overlaps_by_axis):
        bundles = bundler.bundle_axis(axis, _find_runs(overlaps))
        plans.append(_plan_axis(overlaps, chunks[axis], bundles))
    layouts = [plan.layout for plan in plans]
    bundle_task_count = math.prod(layout.count_parts() for layout in layouts)
    if bundle_task_count > BUNDLE_TASKS_PER_PIECE_MAX * piece_count:
        raise UnevenChunksError

    def write_call(source: BlockIndex) -> FunctionAndArguments:
        return write_block, tuple(plan.writes[position] for plan, position in zip(plans, source, strict=True))

    def read_call(bundle: BlockIndex) -> FunctionAndArguments:
        return read_boxes, tuple(plan.reads[position] for plan, position in zip(plans, bundle, strict=True))

    token = tokenize(array, chunks)
    _remember_if_dense(array, token, plans)
    name = f"rechunk-merge-{token}"
    tasks = build_grid_tasks(array.name, name, layouts, write_call, read_call)
    return Array(add_layer(array, name, tasks), name, chunks, meta=array)


def _remember_if_dense(array: Array, token: str, plans: Sequence[_AxisPlan]) -> None:
    has_numbers_or_times = type(meta_from_array(array)) is np.ndarray and array.dtype.kind in "biufcmM"
    if not has_numbers_or_times or math.isnan(array.size):
        return
    piece_count = 1
    for plan in plans:
        piece_count *= sum(sum(source_counts) for source_counts, _ in plan.reads)
    _dense_rechunks[token] = DenseRechunk(token, array.dtype.itemsize, piece_bytes=array.nbytes / piece_count)
    if len(_dense_rechunks) > _DENSE_RECHUNKS_MAX:
        _dense_rechunks.popitem(last=False)


def find_dense_rechunk(exchange_key: str) -> DenseRechunk | None:
    """Returns the dense rechunk to which an exchange belongs, if there is one."""
    token = exchange_key.rpartition("-")[2]
    return _dense_rechunks.get(token)


def _find_runs(overlaps: _Overlaps) -> list[range]:
    """Returns the runs of targets that lie in the same source. A target with several sources is a run of its own."""
    starts = []
    previous_source = None
    for target, pieces in enumerate(overlaps):
        only_source = None
        if len(pieces) == 1:
            only_source, _ = pieces[0]
        if only_source is None or only_source != previous_source:
            starts.append(target)
        previous_source = only_source
    return [range(start, stop) for start, stop in itertools.pairwise([*starts, len(overlaps)])]


def _plan_axis(overlaps: _Overlaps, target_sizes: Sequence[int], bundles: list[range]) -> _AxisPlan:
    """Chooses the pieces of each source along one axis. `bundles` has the targets of each bundle."""
    piece_sizes: dict[int, list[int | None]] = defaultdict(list)
    reaches: dict[int, range] = {}
    for bundle, targets in enumerate(bundles):
        for source, first_slice in overlaps[targets.start]:
            last_slice = first_slice
            if len(targets) > 1:
                # All targets of the bundle lie in this one source, and share one piece.
                _, last_slice = overlaps[targets[-1]][0]
            # A slice has no end if the chunks of this axis are unknown.
            size = None if last_slice.stop is None else int(last_slice.stop - first_slice.start)
            piece_sizes[source].append(size)
            first_bundle = reaches[source].start if source in reaches else bundle
            reaches[source] = range(first_bundle, bundle + 1)
    # Only sources with the same reach share a group, so that a read waits for no source that it does not overlap.
    layout = AxisLayout(bundles, group_sources(reaches, classify=lambda reach: reach))

    writes = {}
    for group in layout.groups:
        for source in group.sources:
            writes[source] = (group.bundles.start, group.width, pack_sizes(piece_sizes[source]))
    reads: list[_ReadAxis] = []
    for targets, groups in zip(bundles, layout.groups_by_bundle(), strict=True):
        source_counts = tuple(len(group.sources) for group in groups)
        reads.append((source_counts, target_sizes[targets.start : targets.stop]))
    return _AxisPlan(layout, writes, reads)


@PortableFunction
def write_block(axes: Sequence[_WriteAxis], block: Any) -> list[Any]:
    # The shuffle write: returns the piece of the block for each part, or None for a part that it does not reach.
    # `find_boxes` must find the same boxes. Each axis extends the boxes so far by one slice.
    boxes: list[tuple[int, Box]] = [(0, ())]
    part_count = 1
    for first_bundle, width, packed_sizes in axes:
        sizes = pickle.loads(zlib.decompress(packed_sizes))
        borders = [0, *itertools.accumulate(sizes)]
        slices = list(map(slice, borders, borders[1:]))
        extended = []
        for part, box in boxes:
            for bundle, next_slice in enumerate(slices, first_bundle):
                extended.append((part * width + bundle % width, (*box, next_slice)))
        boxes = extended
        part_count *= width
    pieces = [None] * part_count
    for part, box in boxes:
        # A view needs no copy here, since it is made contiguous when it is pickled.
        pieces[part] = block[box] if len(boxes) > 1 else block
    return pieces


@PortableFunction
def read_boxes(axes: Sequence[_ReadAxis], *exchanges: list[Any]) -> Any:
    # The shuffle read: returns the target of a bundle, or a list of targets if it has several.
    def to_slices(sizes: Sequence[int]) -> Iterator[slice]:
        borders = [0, *itertools.accumulate(sizes)]
        return map(slice, borders, borders[1:])

    # The pieces form a grid, of which each exchange delivers one box. They are put into row-major order.
    shape = [sum(source_counts) for source_counts, _ in axes]
    grid = np.arange(math.prod(shape)).reshape(shape)
    exchange_slices = [to_slices(source_counts) for source_counts, _ in axes]
    pieces: list[Any] = [None] * grid.size
    for box, exchange in zip(itertools.product(*exchange_slices), exchanges, strict=True):
        for position, piece in zip(grid[box].flat, exchange, strict=True):
            pieces[position] = piece

    def concatenate(arrays: list[Any]) -> Any:
        if len(arrays) > 1:
            return concatenate3(reshapelist(shape, arrays))
        return arrays[0]

    # A single target takes the whole axis, whose size may be unknown.
    target_slices = [to_slices(sizes) if len(sizes) > 1 else [slice(None)] for _, sizes in axes]
    target_boxes = list(itertools.product(*target_slices))
    if len(target_boxes) == 1:
        return concatenate(pieces)
    if all(isinstance(piece, np.ndarray) for piece in pieces):
        whole = concatenate(pieces)
        return [getitem(whole, box) for box in target_boxes]
    # Arrays of other types may not support slicing once they are concatenated, so their pieces are sliced first. The
    # same box fits each piece, since there is only one source along an axis with several targets.
    targets = []
    for box in target_boxes:
        targets.append(concatenate([piece[box] for piece in pieces]))
    return targets


@functools.lru_cache(maxsize=64)
def find_boxes(axes: tuple[_WriteAxis, ...]) -> Mapping[int, Box]:
    """Returns the boxes that `write_block` cuts, by their part numbers. Most writes of a rechunk have equal `axes`."""
    boxes: dict[int, Box] = {0: ()}
    for first_bundle, width, packed_sizes in axes:
        sizes = pickle.loads(zlib.decompress(packed_sizes))
        borders = [0, *itertools.accumulate(sizes)]
        extended = {}
        for part, box in boxes.items():
            for bundle, (start, stop) in enumerate(itertools.pairwise(borders), first_bundle):
                extended[part * width + bundle % width] = (*box, slice(start, stop))
        boxes = extended
    return boxes


@PortableFunction
def cut_pieces(cuts: Sequence[tuple[int, Sequence[Any]]], *blocks: Any) -> list[Any]:
    # Cuts the pieces of a bundle out of whole blocks, for `local_rechunk.py`. Each cut has the number of its block, and
    # the indexes that are applied to that block in turn.
    pieces = []
    for number, indexes in cuts:
        piece = blocks[number]
        for index in indexes:
            piece = piece[index]
        pieces.append(piece)
    # `read_boxes` copies its pieces only if it has several. A single one would remain a view of the whole block.
    if len(pieces) == 1 and isinstance(pieces[0], np.ndarray):
        return [pieces[0].copy()]
    return pieces
