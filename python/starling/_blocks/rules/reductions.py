"""Rules for the first step of Dask's reductions. Each takes a block with its pending steps, and makes one pass, or two
for variances. The results have the form that Dask's next step expects."""

from __future__ import annotations

import functools
import math
import string
import warnings
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import lazy, steps
from starling._blocks.engine.folds import axes_of, count_dtype_for, count_true, fold
from starling._blocks.engine.lazy import Array, Block, DType, EngineOperation, Lazy, Partial, as_block, sample_of
from starling._blocks.engine.passes import MAX, MIN, SUM, Fold, force
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import Example, Rounding, Rule, find_function, known_name

_PRODUCT: Final = Fold(4)


def reduce(
    kind: Fold,
    skips_nan: bool,
    original: Original,
    block: object,
    axis: Any = None,
    *,
    keepdims: bool = False,
    **dtype: object,
) -> Block:
    require(dtype.keys() <= {"dtype"}, "the reduction has further options")
    block = as_block(block)
    axes = axes_of(block, axis)
    require(keepdims or len(axes) < block.ndim, "the result is a scalar")
    result_dtype = _result_dtype(original, block.dtype, **dtype)
    require(block.dtype.kind == "f" or result_dtype.kind != "f" or not skips_nan, "NumPy casts without skipping")
    if block.dtype == bool and kind is SUM and result_dtype == np.int64:
        result = count_true(block, axes)
    elif keepdims and block.dtype == result_dtype and original is np.sum and all(block.shape[at] == 1 for at in axes):
        # As after `einsum`. NumPy adds each element to 0, which changes the sign of -0.0.
        return steps.apply(np.add, block, block.dtype.type(0), warns_as="reduce")
    elif keepdims and kind in (MIN, MAX) and all(block.shape[at] == 1 for at in axes):
        # As after `isin`, or for blocks of one time step.
        values = steps.cast(block, result_dtype)
        return Lazy(EngineOperation.COPY, (values,), values.shape, sample_of(values).copy("K"), cost=0)
    else:
        result, _ = fold(steps.cast(block, result_dtype), axes, kind, skips_nan)
    return lazy.widen(result if keepdims else result.squeeze(axes), result_dtype)


@functools.lru_cache(256, typed=True)
def _result_dtype(original: Original, given: DType, **dtype: object) -> DType:
    result: Array = original(np.zeros(1, given), axis=0, keepdims=True, **dtype)
    return result.dtype


def product(original: Original, block: object, axis: Any = None, *, keepdims: bool = False, **dtype: object) -> Array:
    """Declines floats whose product could overflow or underflow in some order, since NumPy's order then matters."""
    block = as_block(block)
    if original is np.nanprod and block.dtype.kind == "f":
        block = steps.where(steps.apply(np.isnan, block), 1, block)
    result = force(reduce(_PRODUCT, False, original, block, axis, keepdims=keepdims, **dtype))
    if result.dtype.kind == "f":
        require_values(not np.isinf(result).any(), "a partial product may be zero or infinite")
    return result


def mean(original: Original, block: object, axis: Any = None, *, keepdims: bool = False) -> Array:
    """Dask has other functions for its means. This one serves `coarsen` and the formulas of other libraries."""
    block = as_block(block)
    axes = axes_of(block, axis)
    require(keepdims or len(axes) < block.ndim, "the result is a scalar")
    values = block if block.dtype.kind == "f" else steps.cast(block, float)
    skips_nan = original is np.nanmean
    sums, counts = fold(values, axes, SUM, skips_nan, np.int64 if skips_nan else None)
    if not skips_nan:
        counts = math.prod(block.shape[at] for at in axes)
    elif not counts.all():
        warnings.warn("Mean of empty slice", RuntimeWarning, stacklevel=2)
    with np.errstate(invalid="ignore"):
        sums /= counts
    return sums if keepdims else sums.squeeze(axes)


def extreme_of_numbers(original: Original, block: object, axis: Any = None, *, keepdims: bool = False) -> Array:
    result = force(reduce(MAX if original is np.nanmax else MIN, True, original, block, axis, keepdims=keepdims))
    if np.isnan(result).any():
        warnings.warn("All-NaN slice encountered", RuntimeWarning, stacklevel=2)
    return result


def mean_chunk(_: Original, block: object, *, dtype: Any, axis: Any, keepdims: bool, **functions: Any) -> Any:
    block = as_block(block)
    count_dtype = count_dtype_for(math.prod(block.shape[at] for at in axes_of(block, axis)), dtype)
    total, count = _sum_and_count(block, axis, keepdims, dtype, count_dtype, **functions)
    return Partial(n=lazy.widen(count, dtype), total=total)


def moment_chunk(
    _: Original,
    block: object,
    *,
    dtype: Any,
    axis: Any,
    keepdims: bool,
    implicit_complex_dtype: bool = False,
    **functions: Any,
) -> Any:
    require(not implicit_complex_dtype, "the block is complex")
    block = as_block(block)
    total, count = _sum_and_count(block, axis, keepdims, dtype, np.int64, **functions)
    count = np.ascontiguousarray(count)
    with np.errstate(divide="ignore", invalid="ignore"):
        mean = total / count
    squares = steps.apply(np.square, steps.apply(np.subtract, block, mean))
    skips_nan = functions.get("sum") is np.nansum
    moment, _ = fold(steps.cast(squares, dtype), axes_of(block, axis), SUM, skips_nan)
    return {"total": total, "n": count, "M": moment[..., None]}


def _sum_and_count(
    block: Block,
    axis: Any,
    keepdims: bool,
    dtype: Any,
    count_dtype: Any,
    sum: Original = np.sum,
    numel: Original | None = None,
    **others: object,
) -> tuple[Any, Any]:
    require(not others, "the reduction has further options")
    functions = known_name(sum), "dask:numel" if numel is None else known_name(numel)
    skips_nan = functions == ("numpy:nansum", "dask:nannumel")
    require(skips_nan or functions == ("numpy:sum", "dask:numel"), "the reduction has other functions")
    require(keepdims and np.dtype(dtype).kind == "f", "the result is not of floats")
    axes = axes_of(block, axis)
    total, count = fold(steps.cast(block, dtype), axes, SUM, skips_nan, count_dtype if skips_nan else None)
    length = np.array(math.prod(block.shape[at] for at in axes), count_dtype)
    return total, count if skips_nan else np.broadcast_to(length, total.shape)


def einsum(
    _: Original,
    first: object,
    second: object,
    *,
    subscripts: str,
    kernel_dtype: Any,
    ncontract_inds: int,
    optimize: Any = False,
) -> Any:
    """A weighted sum: one operand has all the axes."""
    terms, _arrow, kept = subscripts.partition("->")
    blocks, letters = [as_block(first), as_block(second)], terms.split(",")
    every = max(letters, key=len)
    require(set(terms + kept) <= {*every, ","} & {*string.ascii_letters, ","}, "no operand has all the axes")
    require(all(len(set(term)) == len(term) for term in (*letters, kept)), "an axis is repeated")
    require(list(map(len, letters)) == [block.ndim for block in blocks], "NumPy refuses the subscripts")
    require(kernel_dtype is None and optimize is False, "the product has further options")
    aligned = []
    for block, own in zip(blocks, letters, strict=True):
        padded = "".join(letter for letter in every if letter not in own) + own
        aligned.append(steps.transpose(block, [padded.index(letter) for letter in every]))
    axes = tuple(at for at, letter in enumerate(every) if letter not in kept)
    total = fold(steps.apply(np.multiply, *aligned, warns_as=""), axes, SUM, False)[0]
    result = total.transpose([*map(every.index, kept), *axes])
    return result.reshape(result.shape[: len(kept)] + (1,) * ncontract_inds)


def _fold_example(_: Original, block: Array) -> Example:
    # A product declines zeros.
    return example(block + 0.5, axis=(1,), keepdims=True)


def _logical_example(_: Original, block: Array) -> Example:
    return example(np.concatenate([block > 0.5, block > 2.5]), axis=(1,), keepdims=True)


def _skipping_example(_: Original, block: Array) -> Example:
    count = find_function("dask:nannumel")
    return example(block, sum=np.nansum, numel=count, dtype=block.dtype, axis=(1,), keepdims=True)


def _weighting_example(_: Original, block: Array) -> Example:
    return example(block, np.arange(5.0), subscripts="abc,b->ca", kernel_dtype=None, ncontract_inds=1)


def _fold_rule(kind: Fold, reduces_by: np.ufunc | None, skips_nan: bool = False) -> Rule:
    is_logical = reduces_by in (np.logical_and, np.logical_or)
    return Rule(
        functools.partial(reduce, kind, skips_nan),
        _logical_example if is_logical else _fold_example,
        rounding=Rounding.REDUCTION if kind is SUM else Rounding.EXACT,
        reduces_by=reduces_by,
    )


pure("numpy", "all", _fold_rule(MIN, np.logical_and))
pure("numpy", "any", _fold_rule(MAX, np.logical_or))
pure("numpy", "max", _fold_rule(MAX, np.maximum))
pure("numpy", "min", _fold_rule(MIN, np.minimum))
pure("numpy", "sum", _fold_rule(SUM, np.add))
pure("numpy", "nansum", _fold_rule(SUM, None, skips_nan=True))
pure("numpy", "prod", Rule(product, _fold_example, rounding=Rounding.PRODUCT, reduces_by=np.multiply))
pure("numpy", "nanprod", Rule(product, _fold_example, rounding=Rounding.PRODUCT))
for _name in "mean", "nanmean":
    pure("numpy", _name, Rule(mean, _fold_example, rounding=Rounding.REDUCTION, is_worthwhile=False))
for _name in "nanmax", "nanmin":
    pure("numpy", _name, Rule(extreme_of_numbers, _fold_example, is_worthwhile=False))
for _name in "cumprod", "nancumprod":
    pure("numpy", _name)

_DASK: Final = "dask.array.reductions"
pure(_DASK, "chunk_max", _fold_rule(MAX, np.maximum))
pure(_DASK, "chunk_min", _fold_rule(MIN, np.minimum))
pure(_DASK, "_nanmax_skip", _fold_rule(MAX, np.fmax, skips_nan=True))
pure(_DASK, "_nanmin_skip", _fold_rule(MIN, np.fmin, skips_nan=True))
pure(_DASK, "mean_chunk", Rule(mean_chunk, _skipping_example, rounding=Rounding.REDUCTION))
pure(_DASK, "moment_chunk", Rule(moment_chunk, _skipping_example, rounding=Rounding.REDUCTION))
for _name in "nannumel", "numel":
    pure(_DASK, _name)
pure("dask.array.einsumfuncs", "chunk_einsum", Rule(einsum, _weighting_example, rounding=Rounding.WEIGHTED_SUM))
