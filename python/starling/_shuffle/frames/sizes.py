"""The sizes of a shuffle's partitions, estimated from a small summary of each source.

A summary lists only a source's largest shares. Its other targets count with their mean, so the cost of all summaries
grows with sources plus targets.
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
"""The bytes that a source has for some slots or bundles, and the mean for the others."""

_LISTED_MAX: Final = 64
_LISTED_RATIO: Final = 1.3
"""A share is listed if it exceeds the mean by this factor."""
_SAMPLE_ROWS: Final = 128
_KEY_BYTES_MIN: Final = 1024 * 1024
"""A write looks for the most frequent key of a target if such shares of all sources would add up to this."""
_KEY_CHARACTERS_MAX: Final = 200
_PEAK_RATIO: Final = 1.25
"""A read may briefly exceed its worker's limit by this factor, since the memory is only sampled."""


@PortableFunction
def frame_bytes(frame: pd.DataFrame) -> int:
    """The memory of a frame's rows, without categories."""
    return sum(_array_and_object_bytes(frame))


@PortableFunction
def _array_and_object_bytes(frame: pd.DataFrame) -> tuple[int, int]:
    """The second figure is too high if rows share their objects."""
    is_plain = frame.index.nlevels == 1 and type(frame.index) is not pd.RangeIndex
    labels = _array_bytes(frame.index.array) if is_plain else (8 * len(frame), 0)
    arrays, objects = zip(labels, *(_array_bytes(array) for array, _ in blocks_of(frame)), strict=True)
    return sum(arrays), sum(objects)


@PortableFunction
def _array_bytes(array: Any) -> tuple[int, int]:
    array = array.to_numpy() if type(array) is pd.arrays.NumpyExtensionArray else array
    if (buffers := buffers_of(array)) is not None:
        return sum(buffer.nbytes for buffer in buffers), 0
    rows = array.shape[-1]
    if rows < 2 or isinstance(array, pd.arrays.ArrowExtensionArray):
        return int(array.nbytes), 0
    sample = np.arange(0, rows, 1 + rows // _SAMPLE_ROWS)
    try:
        # The difference omits objects that all rows share.
        full, half = (len(cloudpickle.dumps(array.T.take(it, axis=0))) for it in (sample, sample[::2]))
    except Exception:
        # Such objects can still pass between the threads of one process.
        full = half = 0
    return int(array.nbytes), int(max(0, full - half) * rows // (len(sample) // 2))


@PortableFunction
def summarize_sizes(
    frame: pd.DataFrame, order: np.ndarray, counts: np.ndarray, record_bytes: int, settings: SimpleNamespace
) -> dict[str, Any]:
    """The shares by slot and by bundle, the frequent key of the largest slot, and the least memory that a read needs
    for each byte of a share. `order` sorts the rows by slot."""
    arrays, objects = _array_and_object_bytes(frame)
    sizes = counts * ((arrays + objects) / max(1, len(frame)))
    needed = max(arrays, (arrays + record_bytes * len(frame)) / _PEAK_RATIO)
    ratio = needed / (arrays + objects) if len(order) else None
    slots = bundles = _largest_shares(sizes)
    if settings.width > 1:
        bundles = _largest_shares(np.add.reduceat(sizes, np.arange(0, len(sizes), settings.width)))
    slot, frequent = int(counts.argmax()), None
    is_large = settings.count == 1 or counts[slot] * settings.count > _LISTED_RATIO * len(frame)
    if is_large and sizes[slot] * settings.source_count >= _KEY_BYTES_MIN:
        rows = order[counts[:slot].sum() :][: counts[slot] : 1 + counts[slot] // _SAMPLE_ROWS]
        if keys := _describe_keys(frame, rows, settings.key_columns):
            ((key, count),) = Counter(keys).most_common(1)
            frequent = slot, key, float(sizes[slot]) * count / len(keys)
    return {"slots": slots, "bundles": bundles, "frequent": frequent, "memory_ratio": ratio}


@PortableFunction
def _largest_shares(sizes: np.ndarray) -> Shares:
    listed = np.flatnonzero(sizes > _LISTED_RATIO * sizes.mean())
    listed = listed[np.argsort(-sizes[listed], kind="stable")[:_LISTED_MAX]]
    mean = (sizes.sum() - sizes[listed].sum()) / (len(sizes) - len(listed))
    return dict(zip(listed.tolist(), sizes[listed].astype("i8").tolist(), strict=True)), float(mean)


@PortableFunction
def _describe_keys(frame: pd.DataFrame, rows: np.ndarray, columns: Sequence[Any]) -> list[str]:
    """A key that is not a column is the index."""
    texts = []
    for name in columns:
        values = frame.iloc[:, list(frame.columns).index(name)] if name in list(frame.columns) else frame.index
        texts.append([f"{name}={value!r}" for value in values.take(rows).tolist()])
    return [", ".join(key)[:_KEY_CHARACTERS_MAX] for key in zip(*texts, strict=True)]


@PortableFunction
def collect_sizes(summaries: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [summary["sizes"] for summary in summaries]


@PortableFunction
def total_sizes(shares: Sequence[Shares], count: int) -> np.ndarray:
    """The bytes of each of `count` slots or bundles."""
    totals = np.full(count, sum(mean for _, mean in shares), "f8")
    for listed, mean in shares:
        totals[list(listed)] += np.array(list(listed.values())) - mean
    return totals


@PortableFunction
def check_sizes(sizes: list[dict[str, Any]], targets: Sequence[int], limit: SimpleNamespace) -> dict[int, str]:
    """Raises an error if a partition cannot fit in `limit.nbytes`, and warns if `limit.copies` of it would not. It
    skips `limit.split`. Returns the targets of the second kind, each with the error for `suspects.check_attempts`."""
    totals = total_sizes([it["slots"] for it in sizes], len(targets))
    totals[list(limit.split)] = 0
    ratio = min((it["memory_ratio"] for it in sizes if it["memory_ratio"]), default=0)
    largest = np.argsort(-totals, kind="stable")[:_LISTED_MAX].tolist()
    slots = [slot for slot in largest if totals[slot] * max(ratio, limit.copies) > limit.nbytes]
    if not slots:
        return {}

    def describe(slot: int, verb: str) -> str:
        return (
            f"partition {targets[slot]} of a shuffle would have {format_bytes(int(totals[slot]))}, and with its "
            f"temporary copies {verb} fit in the largest worker, which has {format_bytes(limit.nbytes)}. "
            f"{_remedy(sizes, slot, totals[slot])}"
        )

    # Every release exports the functions that are used here.
    starling = sys.modules["starling"]
    if totals[slots[0]] * ratio > limit.nbytes and dask.config.get("distributed.worker.memory.terminate", True):
        # A larger worker may have joined since the submission.
        workers = starling.get_client().scheduler_info(n_workers=-1)["workers"].values()
        if all((it["memory_limit"] or math.inf) <= limit.announced_bytes for it in workers):
            raise StarlingError(describe(slots[0], "cannot"))
    starling.warn(describe(slots[0], "may not"), RuntimeWarning)
    return {targets[slot]: f"a task was killed for its memory: {describe(slot, 'does not')}" for slot in slots}


@PortableFunction
def _remedy(sizes: list[dict[str, Any]], slot: int, total: float) -> str:
    keys: Counter[str] = Counter()
    for key_slot, key, nbytes in filter(None, (it["frequent"] for it in sizes)):
        keys[key] += nbytes if key_slot == slot else 0
    key, nbytes = max(keys.items(), key=lambda item: item[1], default=("", 0))
    others = "fewer columns first, or raise the workers' `memory_limit`"
    if 3 * nbytes < total:
        return f"Give a larger `npartitions`, select {others}"
    return (
        f"About {min(1, nbytes / total):.0%} of its rows have the key {key}, so more partitions would not help: filter "
        "out that key and process it separately, or follow a merge directly by a grouped aggregation or `to_parquet`, "
        f"and call `compute`. You can also select {others}"
    )
