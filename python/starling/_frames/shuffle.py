"""A faster task-based shuffle of pandas partitions. It gives the same rows as Dask's, in the same order.

Each input partition is split into one shard (`_Part`) per output partition. Creating, pickling and concatenating small
DataFrames costs more than copying their rows, so shards are bare arrays. That also makes a single stage affordable
where Dask uses two.
"""

from __future__ import annotations

import functools
import itertools
import logging
import operator
import pickle
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import dask.core
import numpy as np
import pandas as pd

from starling._dask_compat.expressions import InternalsChanged, Task, TaskRef
from starling._dask_compat.frames import (
    blocks_of,
    concat_block_arrays,
    concat_partitions,
    frame_from_blocks,
    shuffle_group,
)
from starling._frames import self_checks
from starling._frames.dtypes import Kind, is_numpy, kind_of
from starling._frames.expressions import Expr
from starling._frames.probes import shuffle_example
from starling._protocol.serialization import dumps_by_value

logger: Final = logging.getLogger("starling.native")

_TARGETS: Final = "_partitions"
"""Dask's column with the new partition of each row."""
_PARTS_MAX: Final = 64 * 64
"""Above this number of shards, Dask's two-stage shuffle is cheaper."""
_DASK_MAX_BRANCH: Final = 32


class _Part(NamedTuple):
    layout: bytes
    """The pickle of the columns' names, and of the positions and the dtype of each block."""
    blocks: list[Any]
    labels: pd.Index


def shuffle_tasks(expr: Expr) -> dict[Any, Task] | None:
    """The tasks for a `TaskShuffle`, or None to fall back to Dask's implementation."""
    if self_checks.is_probing() or not _agrees_with_dask():
        return None
    return _build_tasks(expr)


@functools.cache
def _agrees_with_dask() -> bool:
    """A self-check: shuffles a few rows with both implementations, and compares the results."""
    try:
        if change := self_checks.find_signature_change("TaskShuffle"):
            raise InternalsChanged(change)
        with self_checks.probing("TaskShuffle"):
            expr = shuffle_example()
            graph, keys = expr.__dask_graph__(), expr.__dask_keys__()
            tasks = _build_tasks(expr)
            if tasks is None or concat_partitions([pd.Series([1]), pd.Series([2])], True).tolist() != [1, 2]:
                raise InternalsChanged("Dask lowers or concatenates a shuffle differently")
            for actual, expected in zip(dask.core.get(graph | tasks, keys), dask.core.get(graph, keys), strict=True):
                if not (actual.equals(expected) and actual.columns.identical(expected.columns)):
                    raise InternalsChanged("Dask's shuffle gives other partitions")
    except Exception as error:
        logger.info("shuffles use Dask's own tasks: %s", error)
        return False
    return True


def _build_tasks(expr: Expr) -> dict[Any, Task] | None:
    sources, count = range(expr.frame.npartitions), expr.npartitions_out
    is_supported = not expr._filtered and not expr.options and expr.partitioning_index in (_TARGETS, [_TARGETS])
    # With `ignore_index`, labels restart at 0 in each shard, and so depend on the number of stages.
    has_same_labels = not expr.ignore_index or min(len(sources), count) <= _DASK_MAX_BRANCH
    if not (is_supported and has_same_labels) or len(sources) * count > _PARTS_MAX:
        return None
    split_name, shard_name = f"group-{expr._name}", f"split-{expr._name}"
    tasks = [Task((split_name, i), split, TaskRef((expr.frame._name, i)), count, expr.ignore_index) for i in sources]
    for target in range(count):
        parts = [Task((shard_name, target, i), operator.getitem, TaskRef((split_name, i)), target) for i in sources]
        tasks += [*parts, Task((expr._name, target), join, expr.ignore_index, *(TaskRef(item.key) for item in parts))]
    return {task.key: task for task in tasks}


def split(frame: Any, count: int, ignore_index: bool) -> Any:
    """Splits a partition into one shard per output partition."""
    if not _has_plain_blocks(frame):
        return shuffle_group(frame, _TARGETS, 0, count, count, ignore_index, count)
    targets = (frame[_TARGETS].to_numpy().astype(np.intp) % count).astype(np.uint16)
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
