"""Rules for the steps that combine partial results. Dask and flox concatenate those, only to reduce the new axis."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from starling._blocks.decline import Declined, require
from starling._blocks.engine import lazy, steps
from starling._blocks.engine.folds import axes_of, count_dtype_for
from starling._blocks.engine.lazy import as_block
from starling._blocks.engine.passes import force
from starling._dask_compat.block_functions import name_of, with_helpers

_UFUNCS: Final[dict[str | None, Any]] = {
    "dask.chunk_max": np.maximum,
    "dask.chunk_min": np.minimum,
    "dask.nanmax_skip": np.fmax,
    "dask.nanmin_skip": np.fmin,
    "numpy.all": np.logical_and,
    "numpy.any": np.logical_or,
    "numpy.max": np.maximum,
    "numpy.min": np.minimum,
    "numpy.sum": np.add,
}


class Stack:
    """Stands for the concatenation of nested lists of partial results, each of the length 1 along the axes."""

    ufuncs = _UFUNCS

    def __init__(self, nested: Any, axes: Any, finish: Callable[[Any], Any] = force) -> None:
        """`finish` takes a result, which may be a lazy block."""
        blocks, self._finish = [nested], finish
        for _ in axes:
            require(all(isinstance(it, list) for it in blocks), "the partial results are not in lists")
            blocks = [block for items in blocks for block in items]
        self._blocks = list(map(as_block, blocks))
        first = self._blocks[0]
        self.ndim, self._axes = first.ndim, axes_of(first, tuple(axes))
        require(all(first.shape[at] == 1 for at in self._axes), "the partial results are not reduced")
        require(all((it.shape, it.dtype) == (first.shape, first.dtype) for it in self._blocks), "their types differ")

    def reduce(self, function: Callable[..., Any], axis: Any, keepdims: bool = False, **dtype: Any) -> Any:
        """Combines the partial results from the first to the last, as NumPy does along any axis but the fastest."""
        first = self._blocks[0]
        if (ufunc := self.ufuncs.get(name_of(function))) is None or axes_of(first, axis) != self._axes:
            raise Declined("the partial results are combined in another way")
        require(keepdims or len(self._axes) < self.ndim, "the result is a scalar")
        require(function(np.zeros(1, first.dtype), axis=0, keepdims=True, **dtype).dtype == first.dtype, "it is cast")
        blocks, narrow = self._blocks, list(map(lazy.narrow_of, self._blocks))
        if ufunc is np.add and all(
            type(it) is np.ndarray and it.dtype.kind == "u" and it.itemsize <= 2 for it in narrow
        ):
            count_dtype = count_dtype_for(sum(int(it.max()) for it in narrow), first.dtype)
            blocks = [steps.cast(it, count_dtype) for it in narrow]
        combined = functools.reduce(functools.partial(steps.apply, ufunc, warns_as="reduce"), blocks)
        result = force(combined) if keepdims else force(combined).squeeze(self._axes)
        # A single partial result may have other readers.
        if result.dtype != first.dtype or len(blocks) == 1:
            result = lazy.borrow(result) if result.dtype == first.dtype else lazy.widen(result, first.dtype)
        return self._finish(result)

    def sum(self, **options: Any) -> Any:
        return self.reduce(np.sum, **options)

    def __array_function__(self, function: Any, types: Any, args: Any, kwargs: Any) -> Any:
        return self.reduce(function, *args[1:], **kwargs)


def keep_lazy(block: Any) -> Any:
    return block


def mean_combine(original: Any, partials: Any, **options: Any) -> Any:
    stack = functools.partial(Stack, finish=keep_lazy)
    return lazy.Partial(with_helpers(original, concatenate2=stack)(partials, **options))


def mean_agg(original: Any, partials: Any, **options: Any) -> Any:
    return with_helpers(original, concatenate2=Stack)(partials, **options)


def concatenate_and_reduce(original: Any, partials: Any) -> Any:
    """The original is a composition of two partial functions."""
    concatenate, (reduce,) = original.first, original.funcs
    require(not concatenate.args and not getattr(reduce, "args", True), "the functions have further arguments")
    return Stack(partials, finish=keep_lazy, **concatenate.keywords).reduce(reduce.func, **reduce.keywords)
