"""The shuffle functions that clients of protocol 10 name in their tasks. Today's clients use `_shuffle/`."""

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
    layout: bytes
    """The pickle of the columns' names, and of the positions and the dtype of each block."""
    blocks: list[Any]
    labels: pd.Index


def split(frame: Any, count: int, ignore_index: bool) -> Any:
    """Splits a partition into one shard per output partition."""
    if not _has_plain_blocks(frame):
        return shuffle_group(frame, TARGETS, 0, count, count, ignore_index, count)
    targets = (frame[TARGETS].to_numpy().astype(np.intp) % count).astype(np.uint16)
    ends = np.bincount(targets, minlength=count).cumsum().tolist()
    frame = frame.take(targets.argsort(kind="stable"))
    blocks, index = blocks_of(frame), frame.index
    layout = dumps_by_value((frame.columns, [(positions, block.dtype) for block, positions in blocks]))
    return [
        _Part(
            layout,
            [block[:, begin:end] if block.ndim == 2 else block[begin:end] for block, _ in blocks],
            pd.RangeIndex(end - begin) if ignore_index else index[begin:end],
        )
        for begin, end in itertools.pairwise([0, *ends])
    ]


def _has_plain_blocks(frame: Any) -> bool:
    """False for frames that need Dask's own concatenation, as categoricals do."""
    if type(frame) is not pd.DataFrame or frame.attrs or not frame.flags.allows_duplicate_labels:
        return False
    dtypes = (frame.index.dtype, *(block.dtype for block, _ in blocks_of(frame)))
    is_flat = frame.index.nlevels == frame.columns.nlevels == 1
    return is_flat and all(is_numpy(item) or kind_of(item) not in (None, Kind.CATEGORY) for item in dtypes)


def join(ignore_index: bool, *parts: Any) -> Any:
    non_empty = [item for item in parts if len(item.labels if isinstance(item, _Part) else item)] or parts[:1]
    if all(isinstance(item, _Part) and item.layout == non_empty[0].layout for item in non_empty):
        return _frame_of(non_empty)
    return concat_partitions(
        [_frame_of([item]) if isinstance(item, _Part) else item for item in non_empty], ignore_index
    )


def _frame_of(parts: Sequence[_Part]) -> pd.DataFrame:
    columns, placements = pickle.loads(parts[0].layout)
    blocks = [
        (concat_block_arrays([item.blocks[i] for item in parts]), positions)
        for i, (positions, _) in enumerate(placements)
    ]
    first, *others = (item.labels for item in parts)
    return frame_from_blocks(blocks, first.append(others) if others else first, columns)
