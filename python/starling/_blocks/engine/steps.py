"""Builds the steps of lazy blocks. NumPy decides their types: each step first runs on the samples of its operands."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final, TypeAlias

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import DTypeLike

from starling._blocks.decline import Declined, require
from starling._blocks.engine import library
from starling._blocks.engine.lazy import (
    Array,
    Block,
    DType,
    EngineOperation,
    Lazy,
    Windows,
    as_block,
    is_plain,
    sample_of,
)
from starling._blocks.engine.passes import force, view_windows

Operand: TypeAlias = "Block | int | float"
"""The type of a Python number depends on the other operands."""

_COST_MAX: Final = 96
"""A block that costs more is computed before the next step."""
_HELD_BYTES_MAX: Final = 32 * 1024 * 1024
_HELD_BLOCKS_MAX: Final = 3
"""So is one that keeps more than these bytes, and more than so many arrays, alive."""
_COSTS: Final = dict.fromkeys(("divide", "sqrt", "reciprocal"), 3) | dict.fromkeys(
    """absolute add bitwise_and bitwise_or bitwise_xor clip conjugate equal fmax fmin greater greater_equal invert
    isfinite isinf isnan less less_equal logical_and logical_not logical_or logical_xor maximum minimum multiply
    negative not_equal positive square subtract""".split(),  # noqa: SIM905
    1,
)
_OTHER_COST: Final = 16
_SLOW_FOR_CONSTANTS: Final = ("maximum", "minimum")
"""The ufuncs whose loops gather an operand with a stride of 0, which takes ten times as long as reading it from a tile.

`fmax` and `fmin` are left out, since their loops would choose another sign of zero with a tile.
"""
_CACHED_ELEMENTS_MAX: Final = 128 * 1024
_UNKNOWN_DTYPE: Final = "the dtype is not one of real numbers or booleans"
_FORMS_MAX: Final = 2048

_results: Final[dict[Hashable, tuple[tuple[int, ...], Array]]] = {}
"""The shape and the sample for a function and the forms of its operands. The blocks of a layer mostly share them."""


def apply(ufunc: Any, *arguments: object, warns_as: str | None = None) -> Lazy:
    """The lazy `ufunc(*arguments)`. `warns_as` replaces its name in warnings. If that is empty, it issues none."""
    operands, shape, sample = _prepare(ufunc, arguments)
    if moved := _below_windows(functools.partial(apply, ufunc, warns_as=warns_as), operands, sample):
        return moved
    operand_types: list[Any] = [getattr(operand, "dtype", type(operand)) for operand in operands]
    dtypes, loop = _choose_loop(ufunc, *operand_types)
    inputs = [_convert(operand, dtype, shape) for operand, dtype in zip(operands, dtypes, strict=False)]
    if ufunc.__name__ in _SLOW_FOR_CONSTANTS:
        inputs = [_expand(operand, shape) if operand.size == 1 < math.prod(shape) else operand for operand in inputs]
    loop = loop if warns_as is None or loop.name is None else loop._replace(name=warns_as)
    return Lazy(EngineOperation.LOOP, inputs, shape, sample, loop=loop, cost=_COSTS.get(ufunc.__name__, _OTHER_COST))


@functools.lru_cache(_FORMS_MAX, typed=True)
def _choose_loop(ufunc: Any, *operand_types: object) -> tuple[tuple[DType, ...], library.Loop]:
    dtypes = ufunc.resolve_dtypes((*operand_types, None))
    require(all(dtype in library.TYPES for dtype in dtypes), _UNKNOWN_DTYPE)
    if (loop := library.find_loop(ufunc, dtypes)) is None:
        raise Declined("the operation needs the GIL")
    return dtypes, loop


def apply_own(loop: library.Loop, inputs: Sequence[Block], dtype: DTypeLike) -> Lazy:
    """A step of the library. The inputs have its types, and the first one has the shape of the result."""
    sample = np.zeros_like(sample_of(inputs[0]), dtype)
    return Lazy(EngineOperation.LOOP, inputs, inputs[0].shape, sample, loop=loop, cost=_OTHER_COST)


def where(condition: object, chosen: object, other: object) -> Lazy:
    operands, shape, sample = _prepare(np.where, (condition, chosen, other))
    if moved := _below_windows(where, operands, sample):
        return moved
    dtypes = np.dtype(bool), sample.dtype, sample.dtype
    inputs = [_convert(operand, dtype, shape) for operand, dtype in zip(operands, dtypes, strict=True)]
    return Lazy(EngineOperation.SELECT, inputs, shape, sample)


def cast(block: object, dtype: DTypeLike) -> Block:
    """The lazy `block.astype(dtype, copy=False)`."""
    block = as_block(block)
    dtype = np.dtype(dtype)
    require(dtype in library.TYPES and not dtype.metadata, _UNKNOWN_DTYPE)
    if block.dtype == dtype:
        return block
    require(block.dtype.kind != "f" or dtype.kind in "bf", "casts of floats to integers depend on the machine")
    library.require_kernels()
    sample = np.zeros_like(sample_of(block), dtype)
    if type(block) is Lazy and block.operation is EngineOperation.WINDOWS:
        (below,) = block.inputs
        # A large block of a wider type takes longer to read than to cast again.
        if dtype.itemsize <= block.dtype.itemsize or below.size <= _CACHED_ELEMENTS_MAX:
            return Lazy(EngineOperation.WINDOWS, (cast(below, dtype),), block.shape, sample, windows=block.windows)
    return Lazy(EngineOperation.CAST, (block,), block.shape, sample)


def transpose(block: Block, axes: Sequence[int], done: dict[int, Lazy] | None = None) -> Block:
    """The axes are a permutation, and may be more than the block has."""
    if list(axes) == list(range(block.ndim)):
        return block
    if type(block) is not Lazy or block.array is not None:
        return _transpose_array(force(block), axes)
    sample = _transpose_array(block.sample, axes)
    if block.operation is EngineOperation.WINDOWS:
        view = transpose(view_windows(block), axes)
        is_view = not block.sample.flags.writeable
        return view if is_view else Lazy(EngineOperation.COPY, (view,), view.shape, sample, cost=0)
    done = {} if done is None else done
    if id(block) not in done:
        shape = (1,) * (len(axes) - block.ndim) + block.shape
        inputs = [transpose(operand, axes, done) for operand in block.inputs]
        moved = Lazy(block.operation, inputs, tuple(shape[at] for at in axes), sample, loop=block.loop)
        moved.cost = block.cost
        done[id(block)] = moved
    return done[id(block)]


def _transpose_array(array: Array, axes: Sequence[int]) -> Array:
    return array[(None,) * (len(axes) - array.ndim)].transpose(axes) if array.ndim else array


def windows(block: Block, lengths: tuple[int, ...], axes: tuple[int, ...]) -> Lazy:
    """The lazy `sliding_window_view`."""
    library.require_kernels()
    block = as_block(block)
    shape = sliding_window_view(np.broadcast_to(0, block.shape), lengths, axes).shape
    grown = [max(lengths) + 1 if axis in axes else 2 for axis in range(block.ndim)]
    whole = np.zeros_like(sample_of(block), shape=tuple(map(min, grown, block.shape)))
    require(len(set(axes)) == len(axes), "an axis has several windows")
    sample = sample_of(sliding_window_view(whole, lengths, axes))
    return Lazy(EngineOperation.WINDOWS, (block,), shape, sample, windows=Windows(lengths, axes))


def _below_windows(step: Callable[..., Block], operands: Sequence[Operand], sample: Array) -> Lazy | None:
    """The windows of the step's result, if all its operands are constants or the same kind of windows."""
    blocks = []
    for operand in operands:
        if type(operand) is Lazy and operand.operation is EngineOperation.WINDOWS:
            blocks.append(operand)
        elif getattr(operand, "ndim", 0):
            return None
    if len({(block.shape, block.windows) for block in blocks}) > 1:
        return None
    result = step(*(operand.inputs[0] if type(operand) is Lazy else operand for operand in operands))
    return Lazy(EngineOperation.WINDOWS, (result,), blocks[0].shape, sample, windows=blocks[0].windows)


def _prepare(function: Callable[..., Any], arguments: Sequence[object]) -> tuple[list[Operand], tuple[int, ...], Array]:
    """The operands, the shape of the result, and its sample."""
    library.require_kernels()
    operands = list(map(_as_operand, arguments))
    key = (function, *map(_form_of, operands))
    result = _results.get(key)
    if result is None:
        if len(_results) >= _FORMS_MAX:
            _results.clear()
        result = _results[key] = _try_on_samples(function, operands)
    return operands, *result


def _form_of(operand: Operand) -> Hashable:
    if type(operand) is Lazy:
        return operand.shape, operand.sample.dtype, operand.sample.strides
    if type(operand) is np.ndarray:
        return operand.shape, operand.dtype, operand.strides
    # NumPy refuses an integer that does not fit the other operand.
    return operand if type(operand) is int else "float"


def _try_on_samples(function: Callable[..., Any], operands: Sequence[Operand]) -> tuple[tuple[int, ...], Array]:
    shapes = {getattr(operand, "shape", ()) for operand in operands} - {()}
    try:
        shape = shapes.pop() if len(shapes) == 1 else np.broadcast_shapes(*shapes)
        with np.errstate(all="ignore"):
            sample = function(*map(_sample_of_operand, operands))
    except (ArithmeticError, TypeError, ValueError):
        raise Declined("NumPy refuses the operands") from None
    require(shape and 0 not in shape, "the block is empty, or a scalar")
    require(sample.dtype in library.TYPES, _UNKNOWN_DTYPE)
    return shape, sample


def _sample_of_operand(operand: Operand) -> Operand:
    return operand if isinstance(operand, (int, float)) else sample_of(operand)


def _as_operand(value: object) -> Operand:
    if type(value) is int or type(value) is float:
        return value
    if type(value) is Lazy:
        return force(value) if value.array is not None or value.cost > _COST_MAX or _holds_too_much(value) else value
    value = np.asarray(value) if isinstance(value, (bool, np.bool_, np.number)) else value
    if not is_plain(value):
        raise Declined("an operand is not a NumPy array of real numbers or booleans")
    return value


def _holds_too_much(block: Lazy) -> bool:
    held = block.held.values()
    return len(held) > _HELD_BLOCKS_MAX and sum(held) > max(_HELD_BYTES_MAX, _HELD_BLOCKS_MAX * max(held))


def _expand(constant: Block, shape: tuple[int, ...]) -> Lazy:
    """A cast gives each element its own address."""
    repeated = np.broadcast_to(force(constant), shape)
    return Lazy(EngineOperation.CAST, (repeated,), shape, sample_of(repeated), cost=0)


def _convert(operand: Operand, dtype: DType, shape: tuple[int, ...]) -> Block:
    if not isinstance(operand, (int, float)):
        if operand.dtype == dtype and (type(operand) is np.ndarray or operand.shape == shape):
            return operand
        if operand.size == math.prod(shape) > 1:
            return cast(operand, dtype)
    # A step on a broadcast operand would be repeated for each copy.
    operand = force(operand)
    try:
        with np.errstate(all="raise"):
            return np.asarray(operand, dtype)
    except ArithmeticError:
        raise Declined("an operand does not fit the dtype of the operation") from None
