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
    """xarray's function still prepares the coordinates, and SciPy's still has the formula."""
    settings = options["interp_kwargs"]
    is_linear = known_name(interp_func) == "xarray:ScipyInterpolator" and settings.get("method") == "linear"
    require(is_linear and settings.keys() <= {"method", "bounds_error", "fill_value"}, _NOT_LINEAR)
    fill_value = settings.get("fill_value")
    extrapolates = type(fill_value) is str and fill_value == "extrapolate"
    require(not settings.get("bounds_error") and (extrapolates or fill_value is None), _NOT_LINEAR)
    array = view_of(as_block(block))
    require(array.ndim > 1 and array.dtype.kind == "f", "the block is not several series of floats")

    def make_interpolator(known: Array, values: ArrayLike, **_: object) -> Original:
        return functools.partial(_interpolate_last_axis, np.asarray(values), known, extrapolates, options.get("dtype"))

    return original(array, *map(force, coordinates), interp_func=make_interpolator, **options)


class _Rows:
    """Stands for SciPy's matrix, which has a row for each known coordinate. Building that would copy the block."""

    def __init__(self, slabs: Slabs) -> None:
        self._array = slabs.array

    def __getitem__(self, indices: Array) -> Traced:
        return Traced(self._array.take(indices, axis=1))


def _interpolate_last_axis(
    values: Array, known: Array, extrapolates: bool, dtype: DTypeLike | None, wanted: Array
) -> Array:
    require(is_plain(known) and is_plain(wanted) and known.size > 1, "the coordinates are too few, or not numbers")
    wanted = wanted if wanted.dtype.kind == "f" else wanted.astype(float)
    slabs = Slabs(values, values.ndim - 1)
    block = block_functions.interpolate_linearly(known, _Rows(slabs), wanted).block
    result = force(block if dtype is None else steps.cast(block, dtype))
    if not extrapolates:
        result[:, (wanted < known[0]) | (wanted > known[-1])] = np.nan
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
    known = force(as_block(coordinates)).astype(float)
    require(known.shape == block.shape[-1:], "each series has its own coordinates")
    require_values(np.isfinite(known).all() and (known[:-1] < known[1:]).all(), "the coordinates do not ascend")
    result = np.empty(block.shape, block.dtype)
    passes.store(block, result)
    flat = result.reshape(-1)
    before, after = _find_gaps(np.isnan(flat), len(known))
    widths = after - before - 1
    gaps = np.repeat(np.arange(len(before)), widths)
    distances = np.arange(len(gaps)) - (widths.cumsum() - widths)[gaps] + 1
    columns = before % len(known)
    starts = flat[before].astype(float)
    with np.errstate(all="ignore"):
        slopes = (flat[after] - starts) / (known[columns + widths + 1] - known[columns])
        filled = slopes[gaps] * (known[columns[gaps] + distances] - known[columns][gaps]) + starts[gaps]
    require_values(np.isfinite(filled).all(), "the interpolation may overflow")
    flat[before[gaps] + distances] = filled
    return result


def _find_gaps(is_missing: Array, length: int) -> tuple[Array, Array]:
    """The indices of the numbers before and after each gap that lies within one series of this length."""
    changes = np.flatnonzero(np.diff(is_missing, prepend=np.False_, append=np.False_))
    before = changes[::2] - 1
    after = changes[1::2]
    is_inside = before // length == after // length
    return before[is_inside], after[is_inside]


_KNOWN: Final = (0, 1, 2.5, 3, 7, 8)


def _interpolation_example(original: Original, block: Array) -> Example:
    require(importlib.util.find_spec("scipy"), "xarray needs SciPy")
    dtype = {"dtype": np.dtype(float)} if "dtype" in inspect.signature(original).parameters else {}
    return example(
        block,
        np.array(_KNOWN),
        np.array([-1, 0.3, 2.5, 4.1]),
        interp_func=find_function("xarray:ScipyInterpolator"),
        interp_kwargs={"method": "linear"},
        result_coord_core_dims=[("x",)],
        **dtype,
    )


def _gaps_example(_: Original, block: Array) -> Example:
    interpolator = importlib.import_module(_XARRAY).NumpyInterpolator
    values = np.where(block > 2, np.nan, block.astype(float))
    return example(values, np.array(_KNOWN), interpolator=interpolator, dtypes="d", options={"method": "linear"})


pure(_XARRAY, "_interpnd", Rule(interpolate, _interpolation_example))
pure(_XARRAY, "NumpyInterpolator")
pure(_XARRAY, "ScipyInterpolator")
pure("scipy.interpolate._rgi", "interpn")
pure(wrappers.__name__, "interpolate_na", Rule(fill_gaps, _gaps_example, is_for_any_size=True))
