"""Runs a known function's own NumPy code on stand-ins, whose operations go to the rules.

So its formula stays the library's, but needs no temporary arrays. This is only for functions whose source is known:
a step that they do not use never runs, and one that they do may run after they have returned.
"""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.lib.mixins import NDArrayOperatorsMixin
from numpy.typing import DTypeLike

from starling._blocks.decline import Declined, require
from starling._blocks.engine import passes, steps
from starling._blocks.engine.folds import count_true
from starling._blocks.engine.lazy import Array, Block, Lazy, as_block, sample_of
from starling._blocks.rules.declaring import Original
from starling._blocks.rules.nested_calls import call_rule


class Traced(NDArrayOperatorsMixin):
    """Stands for an array. Whatever it does not support declines the call."""

    def __init__(self, block: object) -> None:
        self.block: Block = as_block(block)
        self.shape = self.block.shape
        self.ndim = self.block.ndim
        self.dtype = self.block.dtype

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *operands: object, **options: object) -> Any:
        require(method == "__call__" and not options, "the formula has an operation with options")
        return _call(ufunc, operands, {})

    def __pow__(self, exponent: object) -> Any:
        return _call(operator.pow, (self, exponent), {})

    def __array_function__(
        self, function: Original, types: object, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        if function is np.empty_like:
            return _Output(np.empty_like(sample_of(self.block), shape=self.shape, **kwargs))
        if function is np.rollaxis and len(args) == 2 and not kwargs:
            axes = list(range(self.ndim))
            first = axes.pop(args[1])
            return Traced(steps.transpose(self.block, [first, *axes]))
        return _call(function, args, kwargs)

    def __getitem__(self, index: Any) -> Any:
        part = passes.view_of(self.block)[index]
        return Traced(part) if part.ndim else part

    def __setitem__(self, index: Any, value: object) -> None:
        raise Declined("the formula changes an array")

    def __bool__(self) -> bool:
        raise Declined("the formula has a condition on an array")

    def __getattr__(self, name: str) -> Any:
        raise Declined(f"the formula uses {name}")

    def any(self) -> bool:
        return bool(count_true(steps.cast(self.block, bool), tuple(range(self.ndim))).any())

    def astype(self, dtype: DTypeLike) -> Traced:
        return Traced(steps.cast(self.block, dtype))

    def copy(self) -> Traced:
        return _Copy(self.block)

    def reshape(self, shape: Sequence[int]) -> Traced:
        return Traced(passes.view_of(self.block).reshape(shape))


class _Copy(Traced):
    """A formula may mask it."""

    def __setitem__(self, index: Any, value: object) -> None:
        is_mask = isinstance(index, Traced) and index.dtype == bool and index.shape == self.shape
        require(is_mask and type(value) is float and self.dtype.kind == "f", "the formula changes an array")
        self.block = steps.where(index.block, value, self.block)


class _Output(Traced):
    """A formula fills it slice by slice, and does not read it."""

    def __setitem__(self, index: Any, value: object) -> None:
        array: Array = passes.force(self.block)
        if not isinstance(value, Traced):
            array[index] = value
            return
        target = array[index]
        require(target.base is array and target.shape == value.shape, "the formula does not fill a slice")
        passes.store(steps.cast(value.block, self.dtype), target)


def untrace(value: object) -> Any:
    return value.block if isinstance(value, Traced) else value


def _call(function: Original, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
    result = call_rule(function, *map(untrace, args), **kwargs)
    return Traced(result) if type(result) is Lazy else result
