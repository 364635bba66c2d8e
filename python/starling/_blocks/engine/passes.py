"""Computes lazy blocks, and reduces blocks. `crates/pyhost/blocks/src/pass/plan.rs` has the format of a pass."""

from __future__ import annotations

import array
import math
import warnings
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, overload

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from starling._blocks.decline import is_dry_run, require, require_values
from starling._blocks.engine import library
from starling._blocks.engine.lazy import Array, Block, EngineOperation, Lazy, LazyList, Partial, sample_of, zeros_for
from starling._blocks.engine.library import TYPES
from starling.errors import NativeError

_FLAGS: Final = (("divide", 2, "divide by zero"), ("over", 4, "overflow"), ("invalid", 1, "invalid value"))
"""For each kind of error: its name in `numpy.errstate`, its bit in the library's flags, and the words of its
warning."""


_INVALID_PLAN: Final = 1
"""The library's status for a fold that it does not have."""


class Fold(NamedTuple):
    """One of those in `crates/pyhost/blocks/src/pass/fold.rs`. A fold that only one rule uses is defined beside it."""

    number: int


SUM: Final = Fold(1)
MIN: Final = Fold(2)
MAX: Final = Fold(3)


class Groups(NamedTuple):
    """The outputs of a reduction by groups have one more axis, the last."""

    codes: Array
    """The group of each reduced index, as `int64`. They broadcast to the block."""
    total: int


def can_report_errors() -> bool:
    """False if `numpy.errstate` asks for more than warnings."""
    state = np.geterr()
    return state["under"] == "ignore" and {"ignore", "warn"}.issuperset(state.values())


@overload
def force(value: Block) -> Array: ...
@overload
def force(value: object) -> Any: ...
def force(value: object) -> Any:
    """The value as the original function would have given it."""
    if type(value) is LazyList:
        return list(map(force, value))
    if type(value) is Partial:
        return value.map(force)
    if type(value) is not Lazy:
        return value
    if value.array is not None:
        return value.array
    if value.operation is EngineOperation.WINDOWS and not value.sample.flags.writeable:
        value.array = view_windows(value)
    elif is_dry_run():
        return zeros_for(value)
    else:
        result = np.empty_like(value.sample, shape=value.shape)
        store(value, result)
        value.set_array(result)
    return value.array


def view_of(block: Block) -> Array:
    """The block's elements in any layout, only for reading. A pending copy is not made."""
    while type(block) is Lazy and block.operation is EngineOperation.COPY and block.array is None:
        block = block.inputs[0]
    if type(block) is Lazy and block.operation is EngineOperation.WINDOWS and block.array is None:
        return view_windows(block)
    return force(block)


def try_force(block: Block) -> Array | None:
    """`None` if one of the library's own loops refuses an element."""
    if is_dry_run():
        return zeros_for(block)
    result: Array = np.empty_like(sample_of(block), shape=block.shape)
    plan = _Plan(block)
    status, _ = plan.run((), [0, plan.add_array(result)])
    return result if status == 0 else None


def view_windows(block: Lazy) -> Array:
    assert block.windows is not None
    return sliding_window_view(force(block.inputs[0]), block.windows.lengths, block.windows.axes)


def store(block: Block, target: Array) -> None:
    """Computes a block into an aligned array of its dtype and shape, which overlaps none of its inputs."""
    while type(block) is Lazy and block.operation is EngineOperation.COPY and block.array is None:
        block = block.inputs[0]
    if type(block) is not Lazy or block.array is not None or is_dry_run():
        return np.copyto(target, force(block))
    plan = _Plan(block)
    if (status := plan.run((), [0, plan.add_array(target)])[0]) != 0:
        raise NativeError(f"a native pass has failed with the status {status}: set starling.native to off")


def reduce(
    block: Block,
    axes: Sequence[int],
    fold: Fold,
    skips_nan: bool,
    values: Array | None,
    counts: Array | None,
    groups: Groups | None = None,
) -> None:
    """Fills `values`, and `counts` with the number of elements that are not NaN. Either may
    be `None`. The reduced axes of both have the length 1. Declines a sum in which infinities meet, or that
    overflows."""
    require(block.size < 1 << 32, "the block is too large to count")
    flags = 0
    if is_dry_run():
        if values is not None:
            values[...] = 0
        if counts is not None:
            counts[...] = math.prod(block.shape[axis] for axis in axes)
    else:
        flags = _run_fold(block, axes, fold, skips_nan, values, counts, groups)
    if fold is SUM and values is not None and block.dtype.kind == "f":
        require_values(not flags, "the sum is not finite")


def _run_fold(
    block: Block,
    axes: Sequence[int],
    fold: Fold,
    skips_nan: bool,
    values: Array | None,
    counts: Array | None,
    groups: Groups | None,
) -> int:
    """Returns the floating-point flags of the fold."""
    plan = _Plan(block)
    codes = -1 if groups is None else plan.add_array(groups.codes)
    sink = [fold.number, skips_nan]
    for output in values, counts:
        if output is None:
            sink += -1, 0, 0
        elif groups is None:
            sink += plan.add_array(output), TYPES[output.dtype], 0
        else:
            sink += plan.add_array(output[..., 0]), TYPES[output.dtype], output.strides[-1]
    status, flags = plan.run(axes, [*sink, codes, 1 if groups is None else groups.total])
    require(status != _INVALID_PLAN, "the node is of an earlier release, which lacks this reduction")
    require(status == 0, "a group has an invalid code")
    return flags


class _Plan:
    def __init__(self, block: Block) -> None:
        self._shape = block.shape
        self._arrays: list[int] = []
        self._array_count = 0
        self._steps: list[int] = []
        # For each step, its name in warnings.
        self._names: list[str | None] = []
        self._numbers: dict[int, int] = {}
        # Computing the input of windows frees that of other steps, and the plan has only addresses.
        self._alive: list[Block] = []
        self._add_step(block)

    def add_array(self, data: Array) -> int:
        strides: Sequence[int] = data.strides
        if 1 in data.shape:
            strides = [stride if length > 1 else 0 for length, stride in zip(data.shape, strides, strict=True)]
        self._arrays += data.ctypes.data, data.itemsize, *[0] * (len(self._shape) - data.ndim), *strides
        self._array_count += 1
        self._alive.append(data)
        return self._array_count - 1

    def _add_step(self, block: Block) -> int:
        while type(block) is Lazy and (block.array is not None or block.operation is EngineOperation.COPY):
            block = block.inputs[0] if block.array is None else block.array
        if id(block) in self._numbers:
            return self._numbers[id(block)]
        name = None
        self._alive.append(block)
        if type(block) is not Lazy or block.operation is EngineOperation.WINDOWS:
            self._steps += (
                TYPES[block.dtype],
                0,
                0,
                self.add_array(view_windows(block) if type(block) is Lazy else block),
            )
        else:
            inputs = list(map(self._add_step, block.inputs))
            self._steps += TYPES[block.dtype], len(inputs), *inputs, block.operation
            if block.loop is not None:
                self._steps += block.loop.addresses
                name = block.loop.name
            elif block.operation is EngineOperation.CAST:
                name = "cast"
        self._names.append(name)
        return self._numbers.setdefault(id(block), len(self._names) - 1)

    def run(self, reduced_axes: Sequence[int], sink: list[int]) -> tuple[int, int]:
        """Returns the library's status, and the flags of the fold. It issues the warnings of the steps."""
        header = len(self._shape), *self._shape, sum(1 << axis for axis in reduced_axes), self._array_count
        words = array.array("q", [*header, *self._arrays, len(self._names), *self._steps, *sink])
        flags = array.array("B", bytes(len(self._names) + 1))
        status = library.load().starling_run_pass(*words.buffer_info(), flags.buffer_info()[0])
        if any(flags):
            state: Any = np.geterr()
            for name, raised in zip(self._names, flags, strict=False):
                for kind, bit, text in _FLAGS:
                    if name and raised & bit and state[kind] == "warn":
                        warnings.warn(f"{text} encountered in {name}", RuntimeWarning, stacklevel=2)
        return status, flags[-1]
