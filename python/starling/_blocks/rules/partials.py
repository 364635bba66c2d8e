"""Rules for the steps of a tree reduction that combine partial results.

Dask and flox concatenate the partial results, and then reduce along the same axes. These rules skip the concatenation,
and combine the partial results elementwise.
"""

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
    """Replaces the array that Dask's `_concatenate2` would build from partial results. It can only be reduced."""

    def __init__(self, nested: Any, axes: Sequence[int], finish: Callable[[Block], Block] = force) -> None:
        """`nested` has one level of lists for each of the `axes`. Each partial result has length 1 along these axes.

        `finish` is applied to the result of :meth:`reduce`, which may be a lazy block. The default computes that block.
        """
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
        have_same_shape_and_dtype = all(
            (block.shape, block.dtype) == (first.shape, first.dtype) for block in self._blocks
        )
        require(have_same_shape_and_dtype, "their types differ")

    def reduce(self, function: Callable[..., Any], axis: Any, keepdims: bool = False, **options: Any) -> Any:
        """Applies a reduction such as `np.sum`, by combining the partial results one by one.

        NumPy uses the same order, except along the axis that is contiguous in memory, where it sums pairwise.
        """
        first = self._blocks[0]
        ufunc = self._ufunc_of(function)
        if ufunc is None or axes_of(first, axis) != self._axes:
            raise Declined("the partial results are combined in another way")
        require(keepdims or len(self._axes) < self.ndim, "the result is a scalar")
        # A trial on one element shows whether the reduction would change the dtype.
        trial_result = function(np.zeros(1, first.dtype), axis=0, keepdims=True, **options)
        require(trial_result.dtype == first.dtype, "it is cast")
        blocks = self._narrow_counts() if ufunc is np.add else self._blocks
        combined = functools.reduce(functools.partial(steps.apply, ufunc, warns_as="reduce"), blocks)
        result = force(combined) if keepdims else force(combined).squeeze(self._axes)
        if len(blocks) == 1 and result.dtype == first.dtype:
            # The result is the input's own memory, which other tasks may read, so return a lazy copy.
            return self._finish(lazy.borrow(result))
        return self._finish(lazy.widen(result, first.dtype))

    def _ufunc_of(self, function: Original) -> Original | None:
        record = record_of(function)
        return record.rule.reduces_by if record and record.rule else None

    def _narrow_counts(self) -> list[Block]:
        """Returns the blocks to add up.

        If all of them are counts that are stored as `uint8` or `uint16`, they are cast to one of these if their sum
        fits, and otherwise to the blocks' dtype. Other blocks are unchanged.
        """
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
    """The rule for an `original` of the form `toolz.compose(partial(reduction, ...), partial(_concatenate2, ...))`."""
    concatenation = original.first
    (reduction,) = original.funcs
    # A reduction that is not a `functools.partial` has no `args`, and is declined too.
    may_have_positional_args = concatenation.args or getattr(reduction, "args", True)
    require(not may_have_positional_args, "the functions have further arguments")
    stack = Stack(partials, finish=keep_lazy, **concatenation.keywords)
    return stack.reduce(reduction.func, **reduction.keywords)


def reduces_concatenation(function: Any) -> bool:
    """True for a `toolz.compose` that calls Dask's `_concatenate2`, and then exactly one other function."""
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
"""The record for the composition of `_concatenate2` and a reduction.

Dask builds such a composition for each reduction, so there is no importable function to register. `dispatch.py`
recognizes one with :func:`reduces_concatenation` instead.
"""

_register_combiner: Final = functools.partial(pure, role=CallRole.COMBINES_PARTIALS)
_mean_rule: Final = functools.partial(
    Rule, example=_means_example, helpers=("concatenate2",), rounding=Rounding.REDUCTION
)

_register_combiner("dask.array.core", "_concatenate2")
_register_combiner("dask.array.reductions", "mean_agg", _mean_rule(mean_agg))
_register_combiner("dask.array.reductions", "mean_combine", _mean_rule(mean_combine))
_register_combiner("dask.array.reductions", "moment_agg")
_register_combiner("dask.array.reductions", "moment_combine")
