"""Estimates the sizes of a shuffle's partitions from a small summary of each source, and checks that they fit.

A *share* is the number of bytes that one source has for a slot or a bundle. A summary lists only the source's largest
shares, and the mean of the others. So the size of all summaries grows only with sources plus targets.
"""

from __future__ import annotations

import math
import sys
from collections import Counter
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

import cloudpickle
import dask
import numpy as np
import pandas as pd
from dask.utils import format_bytes

from starling._dask_compat.frames import blocks_of, buffers_of
from starling._protocol.portable_functions import PortableFunction
from starling.errors import StarlingError

Shares: TypeAlias = tuple[dict[int, int], float]
"""The largest shares of a source by their slots or bundles, and the mean of its other shares."""
SourceSizes: TypeAlias = dict[str, Any]
"""The part of a source's summary that `summarize_sizes` returns:

- "slots" and "bundles" have its `Shares`.
- "frequent" has the largest slot, the most frequent key in it, and the bytes of that key's rows. It may be None.
- "memory_ratio" is the least memory that a read needs for each byte of a share. It is None without rows.
"""

_LISTED_MAX: Final = 64
"""The most shares that a summary lists, and the most partitions that are suspects."""
_LISTED_RATIO: Final = 1.3
"""A share is listed if it exceeds the mean by this factor."""
_SAMPLE_ROWS: Final = 128
"""The most rows that are sampled, to find the size of Python objects or the most frequent key."""
_KEY_BYTES_MIN: Final = 1024 * 1024
"""A write looks for the most frequent key of a slot only if its share, times the number of sources, is this large."""
_KEY_CHARACTERS_MAX: Final = 200
"""The description of a key is truncated to this length."""
_PEAK_RATIO: Final = 1.25
"""A read may briefly exceed its worker's limit by this factor, since the memory is only sampled."""


@PortableFunction
def frame_bytes(frame: pd.DataFrame) -> int:
    # Returns the memory of a frame's rows, without categories.
    return sum(_array_and_object_bytes(frame))


@PortableFunction
def _array_and_object_bytes(frame: pd.DataFrame) -> tuple[int, int]:
    # Returns the bytes of a frame's arrays, and those of the Python objects in them. The second figure is too high if
    # some rows share their objects.
    if frame.index.nlevels == 1 and type(frame.index) is not pd.RangeIndex:
        array_bytes, object_bytes = _array_bytes(frame.index.array)
    else:
        # A shuffle turns a `RangeIndex` into integers of 8 bytes. A `MultiIndex` is counted alike.
        array_bytes = 8 * len(frame)
        object_bytes = 0
    for block, _ in blocks_of(frame):
        in_array, in_objects = _array_bytes(block)
        array_bytes += in_array
        object_bytes += in_objects
    return array_bytes, object_bytes


@PortableFunction
def _array_bytes(array: Any) -> tuple[int, int]:
    # Like `_array_and_object_bytes`, for one block or index. The size of objects is estimated from their pickles.
    if type(array) is pd.arrays.NumpyExtensionArray:
        array = array.to_numpy()
    buffers = buffers_of(array)
    if buffers is not None:
        return sum(buffer.nbytes for buffer in buffers), 0
    rows = array.shape[-1]
    if rows < 2 or isinstance(array, pd.arrays.ArrowExtensionArray):
        return int(array.nbytes), 0
    sample = np.arange(0, rows, 1 + rows // _SAMPLE_ROWS)
    try:
        # The difference between the pickles of the sample and of its half omits the objects that all rows share.
        full = len(cloudpickle.dumps(array.T.take(sample, axis=0)))
        half = len(cloudpickle.dumps(array.T.take(sample[::2], axis=0)))
        difference = max(0, full - half)
    except Exception:
        # Objects that cannot be pickled can still pass between the threads of one process.
        difference = 0
    return int(array.nbytes), int(difference * rows // (len(sample) // 2))


@PortableFunction
def summarize_sizes(
    frame: pd.DataFrame, order: np.ndarray, counts: np.ndarray, record_bytes: int, settings: SimpleNamespace
) -> SourceSizes:
    # `order` sorts the frame's rows by slot, and `counts` has the number of rows in each slot.
    array_bytes, object_bytes = _array_and_object_bytes(frame)
    total_bytes = array_bytes + object_bytes
    sizes = counts * (total_bytes / max(1, len(frame)))
    # A read must hold its arrays, and for a moment also the records that it decodes. Objects do not count, since their
    # estimate may be too high.
    peak_bytes = array_bytes + record_bytes * len(frame)
    needed_bytes = max(array_bytes, peak_bytes / _PEAK_RATIO)
    memory_ratio = needed_bytes / total_bytes if len(order) else None

    slots = _largest_shares(sizes)
    bundles = slots
    if settings.width > 1:
        bundles = _largest_shares(np.add.reduceat(sizes, np.arange(0, len(sizes), settings.width)))

    # The frequent key only serves the message about a partition that is too large.
    frequent = None
    slot = int(counts.argmax())
    is_skewed = settings.count == 1 or counts[slot] * settings.count > _LISTED_RATIO * len(frame)
    if is_skewed and sizes[slot] * settings.source_count >= _KEY_BYTES_MIN:
        start = counts[:slot].sum()
        step = 1 + counts[slot] // _SAMPLE_ROWS
        keys = _describe_keys(frame, order[start : start + counts[slot] : step], settings.key_columns)
        if keys:
            key, count = Counter(keys).most_common(1)[0]
            frequent = (slot, key, float(sizes[slot]) * count / len(keys))
    return {"slots": slots, "bundles": bundles, "frequent": frequent, "memory_ratio": memory_ratio}


@PortableFunction
def _largest_shares(sizes: np.ndarray) -> Shares:
    listed = np.flatnonzero(sizes > _LISTED_RATIO * sizes.mean())
    largest_first = np.argsort(-sizes[listed], kind="stable")
    listed = listed[largest_first[:_LISTED_MAX]]
    listed_sizes = sizes[listed]
    mean = (sizes.sum() - listed_sizes.sum()) / (len(sizes) - len(listed))
    return dict(zip(listed.tolist(), listed_sizes.astype("i8").tolist(), strict=True)), float(mean)


@PortableFunction
def _describe_keys(frame: pd.DataFrame, rows: np.ndarray, columns: Sequence[Any]) -> list[str]:
    # Returns a string like "city='Oslo', year=2020" for each of these rows. A name that is no column means the index.
    names = list(frame.columns)
    texts_by_column = []
    for name in columns:
        values = frame.iloc[:, names.index(name)] if name in names else frame.index
        texts_by_column.append([f"{name}={value!r}" for value in values.take(rows).tolist()])
    return [", ".join(texts)[:_KEY_CHARACTERS_MAX] for texts in zip(*texts_by_column, strict=True)]


@PortableFunction
def collect_sizes(summaries: list[dict[str, Any]]) -> list[SourceSizes]:
    # Selects what the client's planner needs of the summaries.
    return [summary["sizes"] for summary in summaries]


@PortableFunction
def total_sizes(shares: Sequence[Shares], count: int) -> np.ndarray:
    # Adds up the shares of all sources, and returns the bytes of each of `count` slots or bundles.
    totals = np.full(count, sum(mean for _, mean in shares), "f8")
    for listed, mean in shares:
        totals[list(listed)] += np.array(list(listed.values())) - mean
    return totals


@PortableFunction
def check_sizes(sizes: list[SourceSizes], targets: Sequence[int], limit: SimpleNamespace) -> dict[int, str]:
    # Raises an error if a partition cannot fit in the largest worker, and warns if it may not. Returns the targets of
    # the second kind, each with the error for `suspects.check_attempts`.
    # `ShufflePlanner._limit_sizes` describes the limit.
    totals = total_sizes([source["slots"] for source in sizes], len(targets))
    totals[list(limit.split)] = 0
    memory_ratio = min((source["memory_ratio"] for source in sizes if source["memory_ratio"]), default=0)
    copies = max(memory_ratio, limit.copies)
    largest_slots = np.argsort(-totals, kind="stable")[:_LISTED_MAX].tolist()
    suspect_slots = [slot for slot in largest_slots if totals[slot] * copies > limit.nbytes]
    if not suspect_slots:
        return {}

    def describe(slot: int, verb: str) -> str:
        return (
            f"partition {targets[slot]} of a shuffle would have {format_bytes(int(totals[slot]))}, and with its "
            f"temporary copies {verb} fit in the largest worker, which has {format_bytes(limit.nbytes)}. "
            f"{_remedy(sizes, slot, totals[slot])}"
        )

    # No module may import the package's exports. Every release has the two that are used here.
    starling = sys.modules["starling"]
    largest = suspect_slots[0]
    cannot_fit = totals[largest] * memory_ratio > limit.nbytes
    if cannot_fit and dask.config.get("distributed.worker.memory.terminate", True):
        # A larger worker may have joined since the submission.
        workers = starling.get_client().scheduler_info(n_workers=-1)["workers"].values()
        if all((worker["memory_limit"] or math.inf) <= limit.announced_bytes for worker in workers):
            raise StarlingError(describe(largest, "cannot"))
    starling.warn(describe(largest, "may not"), RuntimeWarning)
    errors = {}
    for slot in suspect_slots:
        errors[targets[slot]] = f"a task was killed for its memory: {describe(slot, 'does not')}"
    return errors


@PortableFunction
def _remedy(sizes: list[SourceSizes], slot: int, total: float) -> str:
    # Tells the user what to do about a slot of `total` bytes.
    bytes_by_key: Counter[str] = Counter()
    for source in sizes:
        if source["frequent"]:
            key_slot, key, nbytes = source["frequent"]
            bytes_by_key[key] += nbytes if key_slot == slot else 0
    key, nbytes = max(bytes_by_key.items(), key=lambda item: item[1], default=("", 0))
    other_remedies = "fewer columns first, or raise the workers' `memory_limit`"
    # All rows of a key stay in one partition. More partitions are advised only if no key has a third of the bytes.
    if 3 * nbytes < total:
        return f"Give a larger `npartitions`, select {other_remedies}"
    return (
        f"About {min(1, nbytes / total):.0%} of its rows have the key {key}, so more partitions would not help: filter "
        "out that key and process it separately, or follow a merge directly by a grouped aggregation or `to_parquet`, "
        f"and call `compute`. You can also select {other_remedies}"
    )
