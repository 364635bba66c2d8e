"""Rules for xarray's linear `interp` along one dimension at a time, and for its `interpolate_na`."""

from __future__ import annotations

import functools
import importlib
import importlib.util
import inspect
import platform
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import ArrayLike, DTypeLike

from starling._blocks.decline import require, require_values
from starling._blocks.engine import passes, steps
from starling._blocks.engine.lazy import Array, as_block, is_plain
from starling._blocks.engine.passes import force, view_of
from starling._blocks.engine.series import Slabs
from starling._blocks.rules.declaring import Original, example, pure
from starling._blocks.rules.tracing import Traced
from starling._dask_compat import block_functions
from starling._dask_compat.known_functions import Example, Rule, find_function, known_name, wrappers

_XARRAY: Final = "xarray.core.missing"
_NOT_LINEAR: Final = "the interpolation is not linear along one dimension, or has further options"


def interpolate(original: Original, block: object, *coordinates: object, interp_func: Original, **options: Any) -> Any:
    """The rule for xarray's `_interpnd`. It replaces only the interpolator object.

    `original` still prepares the coordinates, and the result is still computed by SciPy's formula.
    """
    settings = options["interp_kwargs"]
    is_linear = known_name(interp_func) == "xarray:ScipyInterpolator" and settings.get("method") == "linear"
    require(is_linear and settings.keys() <= {"method", "bounds_error", "fill_value"}, _NOT_LINEAR)
    fill_value = settings.get("fill_value")
    extrapolates = type(fill_value) is str and fill_value == "extrapolate"
    require(not settings.get("bounds_error") and (extrapolates or fill_value is None), _NOT_LINEAR)
    array = view_of(as_block(block))
    require(array.ndim > 1 and array.dtype.kind == "f", "the block is not several series of floats")

    def make_interpolator(data_x: Array, values: ArrayLike, **_: object) -> Original:
        return functools.partial(_interpolate_last_axis, np.asarray(values), data_x, extrapolates, options.get("dtype"))

    return original(array, *map(force, coordinates), interp_func=make_interpolator, **options)


class _Rows:
    """Replaces the matrix `_y` of SciPy's `interp1d`, which has one row of values for each coordinate of the data.

    Building that matrix would copy the block. This class reads the requested rows directly from the block instead.
    """

    def __init__(self, slabs: Slabs) -> None:
        self._array = slabs.array

    def __getitem__(self, indices: Array) -> Traced:
        return Traced(self._array.take(indices, axis=1))


def _interpolate_last_axis(
    values: Array, data_x: Array, extrapolates: bool, dtype: DTypeLike | None, new_x: Array
) -> Array:
    """Interpolates `values`, whose last axis has the coordinates `data_x`, at the coordinates `new_x`."""
    require(is_plain(data_x) and is_plain(new_x) and data_x.size > 1, "the coordinates are too few, or not numbers")
    new_x = new_x if new_x.dtype.kind == "f" else new_x.astype(float)
    slabs = Slabs(values, values.ndim - 1)
    block = block_functions.interpolate_linearly(data_x, _Rows(slabs), new_x).block
    result = force(block if dtype is None else steps.cast(block, dtype))
    if not extrapolates:
        result[:, (new_x < data_x[0]) | (new_x > data_x[-1])] = np.nan
    return slabs.restore(result)


def fill_gaps(
    _: Original,
    block: object,
    coordinates: object,
    *,
    interpolator: object,
    dtypes: Sequence[DTypeLike],
    options: Mapping[str, object],
) -> Array:
    """Applies the formula of `numpy.interp` to the gaps of all series at once."""
    require(known_name(interpolator) == "xarray:NumpyInterpolator" and options == {"method": "linear"}, _NOT_LINEAR)
    require(platform.machine() == "x86_64", "NumPy may fuse a multiplication and an addition on this machine")
    block = as_block(block)
    require(block.dtype.kind == "f" and block.dtype == dtypes[0], "the block is not of floats")
    data_x = force(as_block(coordinates)).astype(float)
    require(data_x.shape == block.shape[-1:], "each series has its own coordinates")
    require_values(np.isfinite(data_x).all() and (data_x[:-1] < data_x[1:]).all(), "the coordinates do not ascend")
    result = np.empty(block.shape, block.dtype)
    passes.store(block, result)
    flat = result.reshape(-1)

    # These arrays have one element for each gap.
    before, after = _find_gaps(np.isnan(flat), len(data_x))
    widths = after - before - 1
    nans_in_earlier_gaps = widths.cumsum() - widths
    position_in_series = before % len(data_x)
    x_before = data_x[position_in_series]
    x_after = data_x[position_in_series + widths + 1]
    y_before = flat[before].astype(float)

    # These have one element for each NaN to fill: the number of its gap, and its position there, counted from 1.
    gap_ids = np.repeat(np.arange(len(before)), widths)
    offsets = np.arange(len(gap_ids)) - nans_in_earlier_gaps[gap_ids] + 1

    with np.errstate(all="ignore"):
        slopes = (flat[after] - y_before) / (x_after - x_before)
        x_distances = data_x[position_in_series[gap_ids] + offsets] - x_before[gap_ids]
        filled = slopes[gap_ids] * x_distances + y_before[gap_ids]
    require_values(np.isfinite(filled).all(), "the interpolation may overflow")
    flat[before[gap_ids] + offsets] = filled
    return result


def _find_gaps(is_missing: Array, length: int) -> tuple[Array, Array]:
    """Finds the gaps (runs of NaN) in a flat array that consists of consecutive series of `length` elements.

    Returns the index of the valid value before each gap, and of the one after it. Gaps at either end of a series are
    omitted, since they cannot be interpolated.
    """
    changes = np.flatnonzero(np.diff(is_missing, prepend=np.False_, append=np.False_))
    before = changes[::2] - 1
    after = changes[1::2]
    is_inside = before // length == after // length
    return before[is_inside], after[is_inside]


_EXAMPLE_COORDINATES: Final = (0, 1, 2.5, 3, 7, 8)


def _interpolation_example(original: Original, block: Array) -> Example:
    require(importlib.util.find_spec("scipy"), "xarray needs SciPy")
    dtype = {"dtype": np.dtype(float)} if "dtype" in inspect.signature(original).parameters else {}
    return example(
        block,
        np.array(_EXAMPLE_COORDINATES),
        np.array([-1, 0.3, 2.5, 4.1]),
        interp_func=find_function("xarray:ScipyInterpolator"),
        interp_kwargs={"method": "linear"},
        result_coord_core_dims=[("x",)],
        **dtype,
    )


def _gaps_example(_: Original, block: Array) -> Example:
    interpolator = importlib.import_module(_XARRAY).NumpyInterpolator
    values = np.where(block > 2, np.nan, block.astype(float))
    return example(
        values, np.array(_EXAMPLE_COORDINATES), interpolator=interpolator, dtypes="d", options={"method": "linear"}
    )


pure(_XARRAY, "_interpnd", Rule(interpolate, _interpolation_example))
pure(_XARRAY, "NumpyInterpolator")
pure(_XARRAY, "ScipyInterpolator")
pure("scipy.interpolate._rgi", "interpn")
pure(wrappers.__name__, "interpolate_na", Rule(fill_gaps, _gaps_example, is_for_any_size=True))
