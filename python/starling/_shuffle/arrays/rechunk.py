"""A rechunk as exchanges. A piece is a box of its source, and a target waits only for the sources that it overlaps.

`_plan_axis` chooses the pieces, for the bundles of `grid.Bundler`. Workers run `write_block` and `read_boxes`.
"""

from __future__ import annotations

import functools
import itertools
import math
import pickle
import zlib
from collections import OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
from dask.array.chunk import getitem
from dask.array.core import Array, concatenate3, reshapelist
from dask.array.rechunk import old_to_new
from dask.array.utils import meta_from_array
from dask.base import tokenize

from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.arrays.grid import (
    BUNDLE_TASKS_PER_PIECE_MAX,
    Axis,
    Bundler,
    Index,
    grid_tasks,
    group_sources,
    pack,
)
from starling._shuffle.layers import add_layer

_Overlaps = Sequence[Sequence[tuple[int, slice]]]
"""For each target along an axis, its sources and its slice of each."""
Box = tuple[slice, ...]

_DENSE_RECHUNKS_MAX: Final = 4096


class DenseRechunk(NamedTuple):
    """What `local_rechunk.py` must know of a rechunk of NumPy's arrays, and the tasks do not tell."""

    token: str
    item_bytes: int
    piece_bytes: float
    """The mean size of a piece."""


_dense_rechunks: Final[OrderedDict[str, DenseRechunk]] = OrderedDict()
"""The latest ones, by their tokens. Any other stays an exchange."""


class _Plan(NamedTuple):
    """An axis, with the arguments that writes and reads get for it."""

    axis: Axis
    writes: dict[int, tuple[int, int, bytes]]
    reads: list[tuple[tuple[int, ...], tuple[int, ...]]]


class UnevenChunksError(Exception):
    """An exchange would have far more parts than the rechunk has pieces."""


def rechunk(array: Any, chunks: Any) -> Any:
    """The rechunked array, or None if Dask needs only few tasks. May raise `UnevenChunksError`."""
    if array.size == 0:
        return None
    overlaps = old_to_new(array.chunks, chunks)
    piece_count = math.prod(sum(map(len, along_axis)) for along_axis in overlaps)
    block_count = array.npartitions + math.prod(map(len, chunks))
    if piece_count <= block_count:
        return None
    bundler = Bundler(array, chunks, piece_count, block_count)
    plans = [_plan_axis(it, chunks[axis], bundler.bundle(axis, _find_runs(it))) for axis, it in enumerate(overlaps)]
    bundle_task_count = math.prod(sum(group.width for group in plan.axis.groups) for plan in plans)
    if bundle_task_count > BUNDLE_TASKS_PER_PIECE_MAX * piece_count:
        raise UnevenChunksError

    def write_call(source: Index) -> tuple[Any, ...]:
        return write_block, tuple(plan.writes[position] for plan, position in zip(plans, source, strict=True))

    def read_call(bundle: Index) -> tuple[Any, ...]:
        return read_boxes, tuple(plan.reads[position] for plan, position in zip(plans, bundle, strict=True))

    token = tokenize(array, chunks)
    if type(meta_from_array(array)) is np.ndarray and array.dtype.kind in "biufcmM" and not math.isnan(array.size):
        bundled_count = math.prod(sum(sum(counts) for counts, _ in plan.reads) for plan in plans)
        _dense_rechunks[token] = DenseRechunk(token, array.dtype.itemsize, array.nbytes / bundled_count)
        if len(_dense_rechunks) > _DENSE_RECHUNKS_MAX:
            _dense_rechunks.popitem(last=False)
    name = f"rechunk-merge-{token}"
    tasks = grid_tasks(array.name, name, [plan.axis for plan in plans], write_call, read_call)
    return Array(add_layer(array, name, tasks), name, chunks, meta=array)


def dense_rechunk_of(exchange_key: str) -> DenseRechunk | None:
    return _dense_rechunks.get(exchange_key.rpartition("-")[2])


def _find_runs(overlaps: _Overlaps) -> list[range]:
    """The runs of targets that lie in the same source. A target that straddles a border is a run of its own."""
    sources = [pieces[0][0] if len(pieces) == 1 else None for pieces in overlaps]
    starts = [at for at, source in enumerate(sources) if at == 0 or source is None or source != sources[at - 1]]
    return list(itertools.starmap(range, itertools.pairwise([*starts, len(sources)])))


def _plan_axis(overlaps: _Overlaps, target_sizes: tuple[int, ...], bundles: list[range]) -> _Plan:
    piece_sizes: dict[int, list[int | None]] = defaultdict(list)
    reaches: dict[int, range] = {}
    for number, targets in enumerate(bundles):
        for source, first in overlaps[targets.start]:
            stop = first.stop if len(targets) == 1 else overlaps[targets[-1]][0][1].stop
            piece_sizes[source].append(None if stop is None else int(stop - first.start))
            reaches[source] = range(reaches[source].start if source in reaches else number, number + 1)
    axis = Axis(bundles, group_sources(reaches, lambda reach: reach))
    writes = {
        it: (group.bundles.start, group.width, pack(piece_sizes[it])) for group in axis.groups for it in group.sources
    }
    reads = [
        (tuple(len(group.sources) for group in groups), target_sizes[targets.start : targets.stop])
        for targets, groups in zip(bundles, axis.groups_by_bundle(), strict=True)
    ]
    return _Plan(axis, writes, reads)


@PortableFunction
def write_block(axes: Sequence[tuple[int, int, bytes]], block: Any) -> list[Any]:
    # Each axis has the first bundle, the number of parts, and the sizes of the pieces.
    boxes: list[tuple[int, tuple[slice, ...]]] = [(0, ())]
    for first, width, packed in axes:
        sizes = pickle.loads(zlib.decompress(packed))
        slices = list(itertools.starmap(slice, itertools.pairwise([0, *itertools.accumulate(sizes)])))
        boxes = [(part * width + at % width, (*box, it)) for part, box in boxes for at, it in enumerate(slices, first)]
    pieces = [None] * math.prod(axis[1] for axis in axes)
    for part, box in boxes:
        # A view is made contiguous when it is pickled.
        pieces[part] = block[box] if len(boxes) > 1 else block
    return pieces


@PortableFunction
def read_boxes(axes: Sequence[tuple[Sequence[int], Sequence[int]]], *exchanges: list[Any]) -> Any:
    # Each axis has the number of sources in each group, and the sizes of the targets.
    def split(sizes: Any) -> Any:
        return itertools.starmap(slice, itertools.pairwise([0, *itertools.accumulate(sizes)]))

    shape = [sum(counts) for counts, _ in axes]
    grid = np.arange(math.prod(shape)).reshape(shape)
    pieces: list[Any] = [None] * grid.size
    for box, exchange in zip(itertools.product(*(split(counts) for counts, _ in axes)), exchanges, strict=True):
        for position, piece in zip(grid[box].flat, exchange, strict=True):
            pieces[position] = piece

    def concatenate(arrays: Any) -> Any:
        return concatenate3(reshapelist(shape, arrays)) if len(arrays) > 1 else arrays[0]

    boxes = list(itertools.product(*(split(sizes) if len(sizes) > 1 else [slice(None)] for _, sizes in axes)))
    if len(boxes) == 1:
        return concatenate(pieces)
    if all(isinstance(piece, np.ndarray) for piece in pieces):
        whole = concatenate(pieces)
        return [getitem(whole, box) for box in boxes]
    # Other types may lose the ability to be sliced. Along an axis with several targets there is only one source.
    return [concatenate([piece[box] for piece in pieces]) for box in boxes]


@functools.lru_cache(maxsize=64)
def boxes_of(axes: tuple[tuple[int, int, bytes], ...]) -> Mapping[int, Box]:
    """The pieces that `write_block` cuts, by their parts."""
    boxes: dict[int, Box] = {0: ()}
    for first, width, packed in axes:
        borders = [0, *itertools.accumulate(pickle.loads(zlib.decompress(packed)))]
        extended = {}
        for part, box in boxes.items():
            for bundle, (start, stop) in enumerate(itertools.pairwise(borders), first):
                extended[part * width + bundle % width] = (*box, slice(start, stop))
        boxes = extended
    return boxes


@PortableFunction
def cut_pieces(cuts: Sequence[tuple[int, Sequence[Any]]], *blocks: Any) -> list[Any]:
    # Each cut has the number of its block, and the indexes that lead to the piece.
    pieces = []
    for number, indexes in cuts:
        piece = blocks[number]
        for index in indexes:
            piece = piece[index]
        pieces.append(piece)
    # A read copies its pieces only if it has several.
    if len(pieces) == 1 and isinstance(pieces[0], np.ndarray):
        return [pieces[0].copy()]
    return pieces
