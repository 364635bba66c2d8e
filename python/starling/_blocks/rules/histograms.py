"""Rules for the histograms of Dask and xhistogram, for `digitize`, and for `isin`."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import lazy, steps
from starling._blocks.engine.bins import are_even, find_bins, sum_by_bins
from starling._blocks.engine.lazy import Array, Block, DType, as_block
from starling._blocks.engine.passes import force
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import CallRole, Example, Rounding, Rule

_COMPARISONS_MAX: Final = 12
"""For more values, NumPy's table or sort is as fast as one comparison with each."""
_BIN_ULPS_MIN: Final = 16
"""NumPy estimates an even bin, and corrects it by at most one. That may miss a narrower bin."""


def histogram(_: Original, block: object, bins_and_span: object, weights: object = None) -> Array:
    block = as_block(block)
    bins, span = force(bins_and_span)
    weights = _optional_block(weights)
    require(block.dtype != bool, "NumPy warns of booleans")
    require(weights is None or weights.dtype.kind == "f", "the weights are not floats")
    edges = _even_edges(block.dtype, bins, span) if np.ndim(bins) == 0 else bins
    require(weights is not None or are_even(edges), "NumPy counts faster for uneven bins")
    sums = sum_by_bins([block], [edges], weights, range(block.ndim)).reshape(1, -1)
    if weights is None:
        return sums[:, 1:-1].astype(np.intp)
    # NumPy takes the differences of a cumulative sum, in which one such weight spoils all later bins.
    require_values((abs(sums) < np.finfo(weights.dtype).max / sums.size).all(), "the sum is not finite")
    return sums[:, 1:-1].astype(weights.dtype)


def _even_edges(dtype: DType, count: Any, span: Any) -> Array:
    require(span is not None and not isinstance(count, str), "the edges depend on the block")
    # NumPy compares with each end in that end's own precision.
    require(len({getattr(end, "dtype", None) for end in span}) == 1, "the ends of the range differ in their types")
    edges = np.histogram_bin_edges(np.empty(0, dtype), count, span)
    largest = abs(edges).max()
    require(largest < 1 << 53 and np.diff(edges).min() > _BIN_ULPS_MIN * np.spacing(largest), "the bins are too narrow")
    return edges


def joint_histogram(_: Original, *arguments: Any) -> tuple[Array]:
    *samples, bins, spans, weights = arguments
    blocks = list(map(as_block, samples))
    require(all(block.ndim == 1 for block in blocks), "the samples are not vectors")
    bins = force(bins)
    spans = force(spans)
    has_spans = spans is not None and all(span is not None for span in spans)
    has_edges = isinstance(bins, (list, tuple)) and all(np.ndim(own) == 1 for own in bins)
    require(has_spans or has_edges, "the edges depend on the block")
    edges = bins if has_edges and spans is None else np.histogramdd(np.empty((0, len(blocks))), bins, spans)[1]
    sums = sum_by_bins(blocks, edges, _optional_block(weights), (0,))
    return (_drop_outliers(sums[0], len(blocks)).copy(),)


def joint_histogram_of_columns(original: Original, sample: object, *options: object) -> tuple[Array]:
    matrix = force(as_block(sample))
    return joint_histogram(original, *matrix.T, *options)


def xhistogram(
    _: Original,
    *arrays: object,
    weights: bool,
    axis: Sequence[int] | None,
    bins: Sequence[Array],
    density: object = None,
    block_size: object = None,
) -> Array:
    """The last two options do not affect the result of a block."""
    blocks = list(map(as_block, arrays))
    terms = blocks.pop() if weights else None
    axes = range(blocks[0].ndim) if axis is None else axis
    require(axes and len(set(axes)) == len(axes) and min(axes) >= 0, "the axes have another form")
    sums = sum_by_bins(blocks, force(bins), terms, axes)
    return _drop_outliers(sums, len(blocks)).astype(float if weights else np.intp)


def _optional_block(value: object) -> Block | None:
    return None if value is None else as_block(value)


def _drop_outliers(sums: Array, axis_count: int) -> Array:
    kept = (slice(None),) * (sums.ndim - axis_count)
    return sums[kept + (slice(1, -1),) * axis_count]


def digitize(_: Original, block: object, bins: object, right: bool = False) -> Block:
    return lazy.borrow(find_bins(as_block(block), bins, "right" if right else "left"))


def isin(_: Original, block: object, tested: object, assume_unique: bool = False) -> Block:
    block = as_block(block)
    values = force(as_block(tested))
    require(values.size <= _COMPARISONS_MAX and not assume_unique, "there are many values, or they are assumed unique")
    require(np.uint64 not in (block.dtype, values.dtype), "NumPy's methods differ for uint64")
    if block.dtype.kind in "iu" and values.dtype.kind in "iu":
        narrow = values.astype(block.dtype)
        # A vector instruction compares more elements of the block's own type.
        values = narrow if np.array_equal(narrow, values) else values
    common = steps.cast(block, np.promote_types(block.dtype, values.dtype))
    matches = [steps.apply(np.equal, common, value) for value in values.flat]
    is_found = functools.reduce(functools.partial(steps.apply, np.logical_or), matches)
    axes = range(values.ndim + block.ndim)
    return lazy.borrow(steps.transpose(is_found, [*axes[values.ndim :], *axes[: values.ndim]]))


_EDGES: Final = (0.25, 0.5, 2, 3)


def _ramp(block: Array) -> Array:
    return np.arange(float(block.size)).reshape(block.shape)


def _histogram_example(_: Original, block: Array) -> Example:
    return example(block, (np.array(_EDGES), None), _ramp(block))


def _joint_example(_: Original, block: Array) -> Example:
    return example(*block.reshape(2, -1), [3, 2], [(0, 3), (1, 2)], None)


def _columns_example(_: Original, block: Array) -> Example:
    return example(block.reshape(-1, 2), [np.array(_EDGES)] * 2, None, None)


def _xhistogram_example(_: Original, block: Array) -> Example:
    return example(block, _ramp(block), weights=True, axis=[0, 2], bins=[np.array(_EDGES)])


_DASK: Final = "dask.array.routines"
_histogram_rule: Final = functools.partial(Rule, rounding=Rounding.HISTOGRAM)

pure(_DASK, "_block_hist", _histogram_rule(histogram, _histogram_example))
pure(_DASK, "_block_histogramdd_multiarg", _histogram_rule(joint_histogram, _joint_example))
pure(_DASK, "_block_histogramdd_rect", _histogram_rule(joint_histogram_of_columns, _columns_example))
pure(_DASK, "_isin_kernel", Rule(isin, lambda _, block: example(block, np.array(_EDGES))), role=CallRole.KEEPS_SIZE)
pure("numpy", "digitize", Rule(digitize, lambda _, block: example(block, bins=_EDGES)), role=CallRole.KEEPS_SIZE)
pure("xhistogram.core", "_bincount", _histogram_rule(xhistogram, _xhistogram_example))
