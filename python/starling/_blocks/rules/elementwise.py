"""Rules for ufuncs, operators, `where`, `clip` and casts. Their results are lazy, and keep NumPy's bits."""

from __future__ import annotations

import functools
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import library, steps
from starling._blocks.engine.lazy import Array, Block, DType, EngineOperation, Lazy, as_block, sample_of
from starling._blocks.engine.passes import force, try_force
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat import block_functions
from starling._dask_compat.known_functions import CallRole, Example, Rule, add_rule, operators

OPERATORS: Final[dict[str, np.ufunc]] = {
    "abs": np.absolute,
    "add": np.add,
    "and_": np.bitwise_and,
    "eq": np.equal,
    "floordiv": np.floor_divide,
    "ge": np.greater_equal,
    "gt": np.greater,
    "invert": np.invert,
    "le": np.less_equal,
    "lshift": np.left_shift,
    "lt": np.less,
    "mod": np.remainder,
    "mul": np.multiply,
    "ne": np.not_equal,
    "neg": np.negative,
    "or_": np.bitwise_or,
    "rshift": np.right_shift,
    "sub": np.subtract,
    "truediv": np.divide,
    "xor": np.bitwise_xor,
}
_VARYING_EXPONENT: Final = "the exponent is not a constant"


def ufunc(original: np.ufunc, *arguments: object) -> Block:
    require(len(arguments) == original.nin, "the operation has an output")
    result = steps.apply(original, *arguments)
    if original is np.power:
        # Its loop has other formulas for an exponent that is repeated, and raises an exception for a negative integer.
        exponent = result.inputs[1]
        require(exponent.ndim == 0, _VARYING_EXPONENT)
        require(result.dtype.kind == "f" or force(exponent) >= 0, "the exponent is negative")
    return result


def operator(original: Original, *arguments: object) -> Block:
    return steps.apply(OPERATORS[original.__name__], *arguments)


def power(_: Original, base: object, exponent: object) -> Block:
    require(isinstance(exponent, (int, float, np.number, np.ndarray)) and np.ndim(exponent) == 0, _VARYING_EXPONENT)
    # For some exponents the operator calls other ufuncs, and which ones differs between releases.
    probe: Any = np.ones(1, as_block(base).dtype).view(_UfuncProbe)
    chosen = probe**exponent
    if chosen is np.power:
        return ufunc(np.power, base, exponent)
    require(chosen in (np.positive, np.reciprocal, np.sqrt, np.square), "the exponent is a special case")
    return steps.apply(chosen, base)


class _UfuncProbe(np.ndarray[Any, Any]):
    """An operator on it returns the ufunc that it would call, unless it has first made a copy to work in."""

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *operands: object, **options: object) -> np.ufunc | None:
        return None if options else ufunc


def round_to_whole(_: Original, block: object, decimals: int = 0) -> Block:
    require(isinstance(decimals, (int, np.integer)), "NumPy refuses the number of decimals")
    require(decimals == 0 and as_block(block).dtype.kind == "f", "it does not round floats to whole numbers")
    return steps.apply(np.rint, block)


def sqrt(_: Original, block: object) -> Block:
    return steps.apply(np.sqrt, block)


def where(_: Original, condition: object, chosen: object, other: object) -> Block:
    return steps.where(condition, chosen, other)


def clip(_: Original, block: object, lowest: Any, highest: Any) -> Block:
    block = as_block(block)
    if lowest is None or highest is None:
        return steps.apply(np.minimum, block, highest) if lowest is None else steps.apply(np.maximum, block, lowest)
    # The loop has another formula for bounds that are repeated, which differs in the sign of zero.
    require(np.ndim(lowest) == np.ndim(highest) == 0, "the bounds are not constants")
    return steps.apply(block_functions.clip_ufunc(), block, lowest, highest)


def astype(_: Original, block: object, astype_dtype: Any, copy: bool = True) -> Block:
    block = as_block(block)
    if block.dtype.kind == "f" and np.dtype(astype_dtype).kind in "iu":
        return _truncate(block, np.dtype(astype_dtype))
    if (result := steps.cast(block, astype_dtype)) is not block or not copy:
        return result
    return Lazy(EngineOperation.COPY, (block,), block.shape, sample_of(block).copy("K"), cost=0)


def _truncate(block: Block, dtype: DType) -> Array:
    """This cast is not lazy, since what NumPy gives for a float that does not fit depends on the machine."""
    require(type(block) is Lazy, "no step is pending, so NumPy is as fast")
    limits = np.iinfo(dtype)
    loop = library.own_loop("truncate", np.array([limits.min - 1.0, limits.max + 1.0]))
    result = try_force(steps.cast(steps.apply_own(loop, [steps.cast(block, float)], np.int32), dtype))
    require_values(result is not None, "a value does not fit the dtype, or int32")
    assert result is not None
    return result


def _operands_example(function: np.ufunc, block: Array) -> Example:
    loops = OPERATORS.get(function.__name__, function)
    takes_floats = "f" * loops.nin + "->" in "".join(loops.types)
    first = block if takes_floats else np.arange(block.size).reshape(block.shape)
    return example(first) if loops.nin == 1 else example(first, 3)


_deferring: Final = functools.partial(Rule, only_defers=True)
_elementwise: Final = functools.partial(pure, role=CallRole.KEEPS_SIZE)

for _name in OPERATORS:
    add_rule(operators.ELEMENTWISE[_name], _deferring(operator, _operands_example, broadcasts=True))
add_rule(operators.ELEMENTWISE["pow"], _deferring(power, lambda _, block: example(block, 3)))
_elementwise("dask.array.chunk", "astype", _deferring(astype, lambda _, block: example(block, astype_dtype="f8")))
_elementwise("dask.array.reductions", "_sqrt", _deferring(sqrt, lambda _, block: example(block)))
_elementwise("numpy", "clip", _deferring(clip, lambda _, block: example(block, 0.5, 2)), positional_max=3)
_elementwise("numpy", "ufunc", _deferring(ufunc, _operands_example, broadcasts=True))
_elementwise("numpy", "where", _deferring(where, lambda _, block: example(block > 1, block, np.nan)), positional_max=3)

for _name in "around", "round":
    _elementwise("numpy", _name, _deferring(round_to_whole, lambda _, block: example(block)))
for _name in "imag", "real":
    pure("numpy", _name)
