"""Rules for ufuncs, operators, `where`, `clip` and casts. Their results are lazy, and keep NumPy's bits."""

from __future__ import annotations

from typing import Any, Final

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import steps
from starling._blocks.engine.lazy import Lazy, Operation, as_block, sample_of
from starling._dask_compat import block_functions

OPERATORS: Final[dict[str, Any]] = {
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


def ufunc(original: Any, *arguments: Any) -> Any:
    require(len(arguments) == original.nin, "the operation has an output")
    result = steps.apply(original, *arguments)
    if original is np.power:
        # Its loop has other formulas for an exponent that is repeated, and raises an exception for a negative integer.
        exponent = result.inputs[1]
        require(exponent.ndim == 0 and (result.dtype.kind == "f" or exponent >= 0), "the exponent is not a constant")
    return result


def operator(original: Any, *arguments: Any) -> Any:
    return steps.apply(OPERATORS[original.__name__], *arguments)


def power(_: Any, base: Any, exponent: Any) -> Any:
    """For some exponents the operator calls other ufuncs, and which ones differs between releases."""
    if type(exponent) is int and exponent == 2 and as_block(base).dtype.kind != "b":
        return steps.apply(np.square, base)
    require(np.ndim(sample_of(exponent)) == 0 and exponent not in (-1, 0, 0.5, 1, 2), "the exponent is a special case")
    return ufunc(np.power, base, exponent)


def sqrt(_: Any, block: Any) -> Any:
    return steps.apply(np.sqrt, block)


def where(_: Any, condition: Any, chosen: Any, other: Any) -> Any:
    return steps.where(condition, chosen, other)


def clip(_: Any, block: Any, lowest: Any, highest: Any) -> Any:
    block = as_block(block)
    if lowest is None or highest is None:
        return steps.apply(np.minimum, block, highest) if lowest is None else steps.apply(np.maximum, block, lowest)
    # The loop has another formula for bounds that are repeated, which differs in the sign of zero.
    require(np.ndim(sample_of(lowest)) == np.ndim(sample_of(highest)) == 0, "the bounds are not constants")
    return steps.apply(block_functions.clip_ufunc(), block, lowest, highest)


def astype(_: Any, block: Any, astype_dtype: Any, copy: bool = True) -> Any:
    block = as_block(block)
    if (result := steps.cast(block, astype_dtype)) is not block or not copy:
        return result
    return Lazy(Operation.COPY, (block,), block.shape, sample_of(block).copy("K"), cost=0)
