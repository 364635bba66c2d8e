"""Rules for the first step of Dask's reductions. Each takes a block with its pending steps, and makes one pass, or two
for variances and the positions of extremes. The results have the form that Dask's next step expects."""

from __future__ import annotations

import math
import string
from typing import Any, Final

import numpy as np

from starling._blocks.decline import Declined, require
from starling._blocks.engine import lazy, steps
from starling._blocks.engine.folds import axes_of, count_dtype_for, count_true, fold
from starling._blocks.engine.lazy import Partial, as_block, sample_of
from starling._blocks.engine.passes import Fold, force
from starling._dask_compat.block_functions import name_of

FOLDS: Final = {
    "dask.chunk_max": (Fold.MAX, False),
    "dask.chunk_min": (Fold.MIN, False),
    "dask.nanmax_skip": (Fold.MAX, True),
    "dask.nanmin_skip": (Fold.MIN, True),
    "numpy.all": (Fold.MIN, False),
    "numpy.any": (Fold.MAX, False),
    "numpy.max": (Fold.MAX, False),
    "numpy.min": (Fold.MIN, False),
    "numpy.nansum": (Fold.SUM, True),
    "numpy.sum": (Fold.SUM, False),
}
"""The fold of each function, and whether it skips NaN."""
_COLUMNS_MIN: Final = 256
"""A cumulative sum adds whole slices if they have so many elements."""


def reduce(original: Any, block: Any, axis: Any = None, *, keepdims: bool = False, **dtype: Any) -> Any:
    require(dtype.keys() <= {"dtype"}, "the reduction has further options")
    block, (kind, skips_nan) = as_block(block), FOLDS[name_of(original) or ""]
    axes = axes_of(block, axis)
    require(keepdims or len(axes) < block.ndim, "the result is a scalar")
    result_dtype = original(np.zeros(1, block.dtype), axis=0, keepdims=True, **dtype).dtype
    require(block.dtype.kind == "f" or result_dtype.kind != "f" or not skips_nan, "NumPy casts without skipping")
    if block.dtype == bool and kind is Fold.SUM and result_dtype == np.int64:
        result = count_true(block, axes)
    elif keepdims and block.dtype == result_dtype and original is np.sum and all(block.shape[at] == 1 for at in axes):
        # As after `einsum`. NumPy adds each element to 0, which changes the sign of -0.0.
        return steps.apply(np.add, block, block.dtype.type(0), warns_as="reduce")
    else:
        result, _ = fold(steps.cast(block, result_dtype), axes, kind, skips_nan)
    return lazy.widen(result if keepdims else result.squeeze(axes), result_dtype)


def mean_chunk(_: Any, block: Any, *, dtype: Any, axis: Any, keepdims: bool, **functions: Any) -> Any:
    block = as_block(block)
    count_dtype = count_dtype_for(math.prod(block.shape[at] for at in axes_of(block, axis)), dtype)
    total, count = _sum_and_count(block, axis, keepdims, dtype, count_dtype, **functions)
    return Partial(n=lazy.widen(count, dtype), total=total)


def moment_chunk(
    _: Any, block: Any, *, dtype: Any, axis: Any, keepdims: bool, implicit_complex_dtype: bool = False, **functions: Any
) -> Any:
    require(not implicit_complex_dtype, "the block is complex")
    block = as_block(block)
    total, count = _sum_and_count(block, axis, keepdims, dtype, np.int64, **functions)
    count = np.ascontiguousarray(count)
    with np.errstate(divide="ignore", invalid="ignore"):
        mean = total / count
    squares = steps.apply(np.square, steps.apply(np.subtract, block, mean))
    skips_nan = functions.get("sum") is np.nansum
    moment, _ = fold(steps.cast(squares, dtype), axes_of(block, axis), Fold.SUM, skips_nan)
    return {"total": total, "n": count, "M": moment[..., None]}


def _sum_and_count(
    block: Any, axis: Any, keepdims: bool, dtype: Any, count_dtype: Any, sum: Any = np.sum, numel: Any = None
) -> tuple[Any, Any]:
    functions = name_of(sum), "dask.numel" if numel is None else name_of(numel)
    skips_nan = functions == ("numpy.nansum", "dask.nannumel")
    require(skips_nan or functions == ("numpy.sum", "dask.numel"), "the reduction has other functions")
    require(keepdims and np.dtype(dtype).kind == "f", "the result is not of floats")
    axes = axes_of(block, axis)
    total, count = fold(steps.cast(block, dtype), axes, Fold.SUM, skips_nan, count_dtype if skips_nan else None)
    length = np.array(math.prod(block.shape[at] for at in axes), count_dtype)
    return total, count if skips_nan else np.broadcast_to(length, total.shape)


def arg_chunk(original: Any, extreme: Any, position: Any, block: Any, axis: Any, offset: Any) -> Any:
    """The position is the least index at which the block has its extreme."""
    block = as_block(block)
    require(len(axis) == 1 < block.ndim, "the position is one in the whole array")
    names = name_of(extreme), name_of(position)
    kind = Fold.MAX if "max" in str(names[0]) else Fold.MIN
    word = kind.name.lower()
    skips_nan = names == (f"numpy.nan{word}", f"dask.nanarg{word}")
    require(skips_nan or names == (f"numpy.{word}", f"numpy.arg{word}"), "the reduction has other functions")
    (at,) = axes = axes_of(block, tuple(axis))
    values, _ = fold(block, axes, kind, skips_nan)
    # NumPy takes NaN for an infinity here, and warns of slices that have nothing else.
    require(not skips_nan or np.isfinite(values).all(), "an extreme is not finite")
    is_extreme = steps.apply(np.equal, block, values)
    if np.isnan(values).any():
        is_extreme = steps.apply(np.logical_or, is_extreme, steps.apply(np.isnan, block))
    indices = np.arange(block.shape[at]).reshape((-1,) + (1,) * (block.ndim - at - 1))
    positions, _ = fold(steps.where(is_extreme, indices, block.shape[at]), axes, Fold.MIN, False)
    return original(lambda *_, **__: values, lambda *_, **__: positions, block, axis, offset)


def einsum(
    _: Any, first: Any, second: Any, *, subscripts: str, kernel_dtype: Any, ncontract_inds: int, optimize: Any = False
) -> Any:
    """A weighted sum: one operand has all the axes."""
    terms, _, kept = subscripts.partition("->")
    blocks, letters = [as_block(first), as_block(second)], terms.split(",")
    every = max(letters, key=len)
    require(set(terms + kept) <= {*every, ","} & {*string.ascii_letters, ","}, "no operand has all the axes")
    require(all(len(set(it)) == len(it) for it in (*letters, kept)), "an axis is repeated")
    require([len(it) for it in letters] == [it.ndim for it in blocks], "NumPy refuses the subscripts")
    require(kernel_dtype is None and optimize is False, "the product has further options")
    aligned = []
    for block, own in zip(blocks, letters, strict=True):
        padded = "".join(it for it in every if it not in own) + own
        aligned.append(steps.transpose(block, [padded.index(it) for it in every]))
    axes = tuple(at for at, letter in enumerate(every) if letter not in kept)
    total, _ = fold(steps.apply(np.multiply, *aligned, warns_as=""), axes, Fold.SUM, False)
    result = total.transpose([*map(every.index, kept), *axes])
    return result.reshape(result.shape[: len(kept)] + (1,) * ncontract_inds)


def cumsum(original: Any, block: Any, axis: int, dtype: Any = None) -> Any:
    """Adds one slice after another, which keeps NumPy's bits. NumPy itself walks along the axis for each element."""
    block = as_block(block)
    require(type(axis) is int and block.size >= _COLUMNS_MIN * block.shape[axis], "the axis is too long")
    sample = original(np.zeros_like(sample_of(block)), axis=axis, dtype=dtype)
    require(sample.strides[axis] == max(sample.strides), "the axis is not the slowest one")
    if original is np.nancumsum and block.dtype.kind == "f":
        block = steps.where(steps.apply(np.isnan, block), 0, block)
    source = np.moveaxis(force(steps.cast(block, sample.dtype)), axis, 0)
    result = np.empty_like(sample, shape=block.shape)
    target = np.moveaxis(result, axis, 0)
    target[0] = source[0]
    try:
        with np.errstate(over="raise", invalid="raise"):
            for at in range(1, len(target)):
                np.add(target[at - 1], source[at], out=target[at])
    except FloatingPointError:
        raise Declined("the sum is not finite") from None
    return result
