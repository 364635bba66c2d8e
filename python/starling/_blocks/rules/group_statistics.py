"""The formulas of flox for quantiles of groups, and for combining their variances. `groups.py` has the rules."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import ArrayLike

from starling._blocks.decline import require
from starling._blocks.engine.lazy import Array, Block, DType, as_block
from starling._blocks.engine.passes import Groups, force, view_of
from starling._blocks.engine.ranks import select
from starling._blocks.rules.quantiles import as_floats, interpolate_between, ranks_around
from starling._blocks.rules.tracing import Traced

_GROUP_ELEMENTS_MIN: Final = 2048


def group_quantiles(
    block: Block, groups: Groups, q: ArrayLike, skips_nan: bool, fill_value: float, dtype: DType
) -> Array:
    """With an axis of quantiles first, and one of groups last, as in flox's own engine."""
    quantiles = np.atleast_1d(q)
    require(quantiles.dtype == np.float64 and quantiles.ndim == 1, "the quantiles are not of float64")
    require(quantiles.size and np.all((quantiles >= 0) & (quantiles <= 1)), "a quantile is not between 0 and 1")
    # Each group takes some calls of NumPy.
    require(block.ndim > 1 and block.size >= _GROUP_ELEMENTS_MIN * groups.total, "the groups are small")
    array = view_of(as_floats(block))
    result = np.full((groups.total, len(quantiles), *block.shape[:-1]), fill_value, dtype)
    order = np.argsort(groups.codes, kind="stable")
    starts = np.searchsorted(groups.codes[order], np.arange(groups.total + 1))
    earlier = np.zeros(block.shape[:-1], np.int64)

    def find_positions(counts: Array) -> Array:
        return np.asarray(np.multiply.outer(quantiles, counts - 1))

    for group in np.flatnonzero(np.diff(starts)):
        members = order[starts[group] : starts[group + 1]]
        values, counts = select(array, [array.ndim - 1], lambda counts: ranks_around(find_positions(counts)), members)
        lower, upper = np.split(values if block.dtype.kind == "f" else values.astype(float), 2)
        positions = find_positions(counts)
        # flox counts positions from the first group, which rounds them.
        fractions = (positions + earlier) - (np.floor(positions) + earlier)
        result[group] = interpolate_between(lower, upper, fractions)
        if not skips_nan:
            np.copyto(result[group], np.nan, where=counts < len(members))
        earlier += counts
    return np.moveaxis(result, 0, -1)


def combine_variances(partials: Sequence[Any]) -> Any:
    """Each has the sums of squared deviations, the sums and the counts. The arrays of the result are new."""
    first, *later = partials
    forms = [(array.shape, array.dtype) for array in first.arrays]
    require(all(dtype.kind == "f" or dtype == np.int64 for _, dtype in forms), "the sums are of small integers")
    if not later:
        return type(first)(tuple(force(as_block(array)).copy("K") for array in first.arrays))
    squares, sums, counts = map(Traced, first.arrays)
    corrections = []
    for partial in later:
        require([(array.shape, array.dtype) for array in partial.arrays] == forms, "their types differ")
        next_squares, next_sums, next_counts = map(Traced, partial.arrays)
        lacks_one = ((counts == 0) | (next_counts == 0)).astype(int)
        total = counts + next_counts
        corrections.append((counts * next_sums - next_counts * sums) ** 2 / (counts * next_counts * total + lacks_one))
        squares = squares + next_squares
        sums = sums + next_sums
        counts = total
    with np.errstate(invalid="ignore", divide="ignore"):
        squares = squares + sum(corrections[1:], corrections[0])
        return type(first)(tuple(force(part.block) for part in (squares, sums, counts)))
