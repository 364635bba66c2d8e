"""The shuffle functions that the stored tasks of protocol 10 name. Today's clients use `_shuffle/`."""

from __future__ import annotations

import itertools
import pickle
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from starling._dask_compat.frames import (
    TARGETS,
    blocks_of,
    concat_block_arrays,
    concat_partitions,
    frame_from_blocks,
    shuffle_group,
)
from starling._frames.dtypes import Kind, is_numpy, kind_of
from starling._protocol.serialization import dumps_by_value


class _Part(NamedTuple):
    """The rows of one input partition that go to one output partition, as slices of pandas' internal blocks."""

    layout: bytes
    """The pickle of the columns' names, and of the positions and the dtype of each block."""
    blocks: list[Any]
    labels: pd.Index


def split(frame: Any, count: int, ignore_index: bool) -> Any:
    """Splits a partition into one shard for each of `count` output partitions."""
    if not _has_plain_blocks(frame):
        return shuffle_group(frame, TARGETS, 0, count, count, ignore_index, count)
    targets = frame[TARGETS].to_numpy().astype(np.intp) % count
    # NumPy's stable sort of 16-bit integers is a radix sort.
    targets = targets.astype(np.uint16)
    shard_ends = np.bincount(targets, minlength=count).cumsum().tolist()
    frame = frame.take(targets.argsort(kind="stable"))

    blocks = blocks_of(frame)
    index = frame.index
    placements = [(positions, block.dtype) for block, positions in blocks]
    layout = dumps_by_value((frame.columns, placements))
    shards = []
    for start, end in itertools.pairwise([0, *shard_ends]):
        # The rows are the last axis of a block.
        slices = [block[:, start:end] if block.ndim == 2 else block[start:end] for block, _ in blocks]
        labels = pd.RangeIndex(end - start) if ignore_index else index[start:end]
        shards.append(_Part(layout, slices, labels))
    return shards


def _has_plain_blocks(frame: Any) -> bool:
    """False for frames that need Dask's own concatenation, as categoricals do."""
    if type(frame) is not pd.DataFrame or frame.attrs or not frame.flags.allows_duplicate_labels:
        return False
    if frame.index.nlevels != 1 or frame.columns.nlevels != 1:
        return False
    dtypes = [frame.index.dtype]
    dtypes += [block.dtype for block, _ in blocks_of(frame)]
    return all(is_numpy(dtype) or kind_of(dtype) not in (None, Kind.CATEGORY) for dtype in dtypes)


def join(ignore_index: bool, *parts: Any) -> Any:
    """Concatenates the shards of one output partition. Each is a `_Part`, or a frame if Dask has split its input."""
    shards = [part for part in parts if len(part.labels if isinstance(part, _Part) else part)]
    if not shards:
        # An empty partition still needs its columns and dtypes.
        shards = list(parts[:1])
    if all(isinstance(shard, _Part) and shard.layout == shards[0].layout for shard in shards):
        return _build_frame(shards)
    frames = [_build_frame([shard]) if isinstance(shard, _Part) else shard for shard in shards]
    return concat_partitions(frames, ignore_index)


def _build_frame(parts: Sequence[_Part]) -> pd.DataFrame:
    """Concatenates parts that have the same layout, block by block."""
    columns, placements = pickle.loads(parts[0].layout)
    blocks = []
    for number, (positions, _) in enumerate(placements):
        slices = [part.blocks[number] for part in parts]
        blocks.append((concat_block_arrays(slices), positions))
    index = parts[0].labels
    if len(parts) > 1:
        index = index.append([part.labels for part in parts[1:]])
    return frame_from_blocks(blocks, index, columns)


# Workers send these to each other, and those of the previous release know only this module name. See `pickle_names.py`.
_Part.__module__ = split.__module__ = join.__module__ = "starling._frames.shuffle"
