"""Rules for cumulative sums and forward fills, and for the steps that carry them from block to block."""

from __future__ import annotations

import functools
import importlib
import importlib.util
import sys
from typing import Any, Final

import numpy as np
from numpy.typing import DTypeLike

from starling._blocks.decline import Declined, require
from starling._blocks.engine import series, steps
from starling._blocks.engine.folds import axes_of
from starling._blocks.engine.lazy import Array, Block, as_block
from starling._blocks.rules.declaring import Original, example, pure
from starling._blocks.rules.nested_calls import call_exact_rule
from starling._dask_compat.known_functions import CallRole, Example, Rule


def cumsum(original: Original, block: object, axis: int, dtype: DTypeLike | None = None) -> Array:
    block = as_block(block)
    require(type(axis) is int, "the sum is not along one axis")
    result_dtype = original(np.zeros(1, block.dtype), dtype=dtype).dtype
    if original is np.nancumsum and block.dtype.kind == "f":
        block = steps.where(steps.apply(np.isnan, block), 0, block)
    return series.accumulate(steps.cast(block, result_dtype), axes_of(block, axis)[0])


def fill_forward(_: Original, block: object, n: int | None = None, axis: int = -1, dtype: object = None) -> Array:
    """xarray ignores the dtype too."""
    block = as_block(block)
    _find_filling_package()
    require(n is None or (type(n) is int and n >= 0), "the limit is not a count")
    (axis,) = axes_of(block, axis)
    return series.fill_forward(block, axis, block.shape[axis] if n is None else n)


def _find_filling_package() -> str:
    options = sys.modules["xarray"].get_options()
    if options["use_numbagg"] and _is_installed("numbagg"):
        return "numbagg"
    if (options["use_numbagg"] or options["use_bottleneck"]) and _is_installed("bottleneck"):
        return "bottleneck"
    raise Declined("xarray needs numbagg or bottleneck")


def _is_installed(package: str) -> bool:
    return importlib.util.find_spec(package) is not None


def add_carry(_: Original, carry: object, block: object) -> Block:
    return steps.apply(np.add, carry, block)


def fill_with_carry(_: Original, carry: object, block: object) -> Block:
    return steps.where(steps.apply(np.isnan, block), carry, block)


def scan_first_block(_: Original, scan: Original, block: object, axis: int, dtype: object) -> Any:
    return call_exact_rule(scan, block, axis=axis, dtype=dtype)


def scan_later_block(
    _: Original, scan: Original, merge: Original, carry: object, block: object, axis: int, dtype: object
) -> Any:
    return call_exact_rule(merge, carry, call_exact_rule(scan, block, axis=axis, dtype=dtype))


def _fill_example(_: Original, block: Array) -> Example:
    if _find_filling_package() == "bottleneck":
        return example(block, axis=1)
    # Numba would compile, so numbagg's kernel runs as plain Python.
    kernel = importlib.import_module("numbagg").ffill.func

    def fill_series(values: Array) -> Array:
        result = np.empty_like(values)
        kernel(values, len(values), result)
        return result

    return Example([block], {"axis": 1}, function=lambda array, axis: np.apply_along_axis(fill_series, axis, array))


def _carry_example(_: Original, block: Array) -> Example:
    return example(block[:1], block)


def _later_example(_: Original, block: Array) -> Example:
    return example(np.cumsum, np.add, block[:1], block, 0, "f8")


_DASK: Final = "dask.array.reductions"
_of_xarray: Final = functools.partial(pure, "xarray.compat.dask_array_ops", earlier_module="xarray.core.dask_array_ops")

for _name in "cumsum", "nancumsum":
    pure("numpy", _name, Rule(cumsum, lambda _, block: example(block, 1)))
pure(_DASK, "_cumsum_merge", Rule(add_carry, _carry_example), role=CallRole.KEEPS_SIZE)
pure(_DASK, "_prefixscan_combine", Rule(scan_later_block, _later_example))
pure(_DASK, "_prefixscan_first", Rule(scan_first_block, lambda _, block: example(np.cumsum, block, 0, "f8")))
_of_xarray("_dtype_push", Rule(fill_forward, _fill_example, is_for_any_size=True))
_of_xarray("_fill_with_last_one", Rule(fill_with_carry, _carry_example), role=CallRole.KEEPS_SIZE)
pure("xarray.core.duck_array_ops", "_push", Rule(fill_forward, _fill_example, is_for_any_size=True))
