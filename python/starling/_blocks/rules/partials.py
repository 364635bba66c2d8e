"""Rules for the steps that combine partial results. Dask and flox concatenate those, only to reduce the new axis."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.decline import Declined, require
from starling._blocks.engine import lazy, steps
from starling._blocks.engine.folds import axes_of, count_dtype_for
from starling._blocks.engine.lazy import Array, Block, as_block
from starling._blocks.engine.passes import force
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.block_functions import is_toolz, with_helpers
from starling._dask_compat.known_functions import (
    CallRole,
    Example,
    KnownFunction,
    Rounding,
    Rule,
    known_name,
    record_of,
)


class Stack:
    """Stands for the concatenation of nested lists of partial results, each of the length 1 along the axes."""

    def __init__(self, nested: Any, axes: Sequence[int], finish: Callable[[Block], Block] = force) -> None:
        """`finish` takes a result, which may be a lazy block."""
        self._finish = finish
        blocks = [nested]
        for _ in axes:
            require(all(isinstance(items, list) for items in blocks), "the partial results are not in lists")
            blocks = list(itertools.chain.from_iterable(blocks))
        self._blocks = list(map(as_block, blocks))
        first = self._blocks[0]
        self.ndim = first.ndim
        self._axes = axes_of(first, tuple(axes))
        require(all(first.shape[at] == 1 for at in self._axes), "the partial results are not reduced")
        require(
            all((block.shape, block.dtype) == (first.shape, first.dtype) for block in self._blocks),
            "their types differ",
        )

    def reduce(self, function: Callable[..., Any], axis: Any, keepdims: bool = False, **dtype: Any) -> Any:
        """Combines the partial results from the first to the last, as NumPy does along any axis but the fastest."""
        first = self._blocks[0]
        ufunc = self._ufunc_of(function)
        if ufunc is None or axes_of(first, axis) != self._axes:
            raise Declined("the partial results are combined in another way")
        require(keepdims or len(self._axes) < self.ndim, "the result is a scalar")
        require(function(np.zeros(1, first.dtype), axis=0, keepdims=True, **dtype).dtype == first.dtype, "it is cast")
        blocks = self._narrow_counts() if ufunc is np.add else self._blocks
        combined = functools.reduce(functools.partial(steps.apply, ufunc, warns_as="reduce"), blocks)
        result = force(combined) if keepdims else force(combined).squeeze(self._axes)
        if len(blocks) == 1 and result.dtype == first.dtype:
            # A single partial result may have other readers.
            return self._finish(lazy.borrow(result))
        return self._finish(lazy.widen(result, first.dtype))

    def _ufunc_of(self, function: Original) -> Original | None:
        record = record_of(function)
        return record.rule.reduces_by if record and record.rule else None

    def _narrow_counts(self) -> list[Block]:
        """The blocks. If all are small counts, they get the smallest dtype that fits their sum."""
        counts = []
        for block in map(lazy.narrow_of, self._blocks):
            if type(block) is not np.ndarray or block.dtype.kind != "u" or block.itemsize > 2:
                return self._blocks
            counts.append(block)
        dtype = count_dtype_for(sum(int(count.max()) for count in counts), self._blocks[0].dtype)
        return [steps.cast(count, dtype) for count in counts]

    def sum(self, **options: Any) -> Any:
        return self.reduce(np.sum, **options)

    def __array_function__(self, function: Any, types: Any, args: Any, kwargs: Any) -> Any:
        return self.reduce(function, *args[1:], **kwargs)


def keep_lazy(block: Block) -> Block:
    return block


def mean_combine(original: Original, partials: object, **options: Any) -> Any:
    stack = functools.partial(Stack, finish=keep_lazy)
    return lazy.Partial(with_helpers(original, concatenate2=stack)(partials, **options))


def mean_agg(original: Original, partials: object, **options: Any) -> Any:
    return with_helpers(original, concatenate2=Stack)(partials, **options)


def concatenate_and_reduce(original: Any, partials: object) -> Any:
    """The original is a composition of two partial functions."""
    concatenate, (reduce,) = original.first, original.funcs
    require(not concatenate.args and not getattr(reduce, "args", True), "the functions have further arguments")
    return Stack(partials, finish=keep_lazy, **concatenate.keywords).reduce(reduce.func, **reduce.keywords)


def reduces_concatenation(function: Any) -> bool:
    """True for a composition that `COMPOSED` describes."""
    if not is_toolz(function, "Compose") or len(function.funcs) != 1:
        return False
    return type(function.first) is functools.partial and known_name(function.first.func) == COMPOSED.name


def _composed_example(concatenate: Original, block: Array) -> Example:
    from toolz import compose  # type: ignore[import-untyped, unused-ignore]

    function = compose(functools.partial(np.sum, axis=(1,), keepdims=True), functools.partial(concatenate, axes=[1]))
    return Example([np.split(block, 5, axis=1)], {}, function=function)


def _means_example(_: Original, block: Array) -> Example:
    partials = [{"n": total * 0 + 2, "total": total} for total in np.split(block, 5, axis=1)]
    return example(partials, dtype=block.dtype, axis=(1,), keepdims=True)


COMPOSED: Final = KnownFunction(
    "dask:_concatenate2",
    changes_arguments=False,
    rule=Rule(concatenate_and_reduce, _composed_example, rounding=Rounding.REDUCTION),
)
"""For that function followed by a reduction. No module has such a composition, so it is not registered."""

_combining: Final = functools.partial(pure, role=CallRole.COMBINES_PARTIALS)
_mean_rule: Final = functools.partial(
    Rule, example=_means_example, helpers=("concatenate2",), rounding=Rounding.REDUCTION
)

_combining("dask.array.core", "_concatenate2")
_combining("dask.array.reductions", "mean_agg", _mean_rule(mean_agg))
_combining("dask.array.reductions", "mean_combine", _mean_rule(mean_combine))
_combining("dask.array.reductions", "moment_agg")
_combining("dask.array.reductions", "moment_combine")
