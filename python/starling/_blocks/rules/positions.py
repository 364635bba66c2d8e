"""Rules for the positions of extremes, as in `argmax` and `idxmax`: within a block, and among partial results."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import series, steps
from starling._blocks.engine.folds import axes_of
from starling._blocks.engine.lazy import Array, as_block
from starling._blocks.engine.passes import force, view_of
from starling._blocks.engine.series import Extremes, Slabs
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.block_functions import with_helpers
from starling._dask_compat.known_functions import Example, Rule, known_name, unwrap


class _Search(NamedTuple):
    extreme: str
    """The name of the function that gives the values."""
    is_max: bool
    skips_nan: bool


_SEARCHES: Final = {
    "numpy:argmax": _Search("numpy:max", is_max=True, skips_nan=False),
    "numpy:argmin": _Search("numpy:min", is_max=False, skips_nan=False),
    "dask:_nanargmax": _Search("numpy:nanmax", is_max=True, skips_nan=True),
    "dask:_nanargmin": _Search("numpy:nanmin", is_max=False, skips_nan=True),
}
_NEIGHBOURS_MIN: Final = 8
"""The kernel compares so many neighbouring series at once. NumPy is fast along a contiguous one."""
_OTHER_FUNCTIONS: Final = "the reduction has other functions"


def arg_chunk(
    original: Original, extreme: Original, position: Original, block: object, axis: Sequence[int], offset: object
) -> Any:
    search = _search_of(position)
    require(known_name(extreme) == search.extreme, _OTHER_FUNCTIONS)
    array = view_of(as_block(block))
    if len(axis) == array.ndim:
        found = _find(Slabs(array.ravel(), 0), search)
        values, positions = (result.reshape((1,) * array.ndim) for result in found)
    else:
        slabs = Slabs(array, axes_of(array, axis[0])[0])
        values, positions = map(slabs.restore, _find(slabs, search))
    return original(lambda *_, **__: values, lambda *_, **__: positions, array, axis, offset)


def combine_positions(original: Original, position: Original, partials: object, **options: object) -> Any:
    return with_helpers(original, arg_combine=_choose_partials)(position, partials, **options)


def _choose_partials(
    partials: Array, axis: Sequence[int], position: Original, keepdims: bool = False
) -> tuple[Array, Array]:
    require(type(partials) is np.ndarray and len(axis) == 1 < partials.ndim, "the position is one in the whole array")
    slabs = Slabs(force(as_block(partials["vals"].copy())), axes_of(partials, axis[0])[0])
    values, winners = map(slabs.restore, _find(slabs, _search_of(position)))
    positions = np.take_along_axis(partials["arg"], winners, axis[0])
    return (positions, values) if keepdims else (positions.squeeze(axis[0]), values.squeeze(axis[0]))


def _search_of(position: Original) -> _Search:
    name = str(known_name(unwrap(position)))
    require(name in _SEARCHES, _OTHER_FUNCTIONS)
    return _SEARCHES[name]


def _find(slabs: Slabs, search: _Search) -> Extremes:
    array = slabs.array
    has_floats = array.dtype.kind == "f"
    skips_nan = search.skips_nan and has_floats
    if array.shape[2] >= _NEIGHBOURS_MIN and (has_floats or array.itemsize < 8):
        found = series.find_extremes(slabs, search.is_max, skips_nan)
    else:
        if skips_nan:
            array = force(steps.where(steps.apply(np.isnan, array), -np.inf if search.is_max else np.inf, array))
        positions = array.argmax(1, keepdims=True) if search.is_max else array.argmin(1, keepdims=True)
        found = Extremes(np.take_along_axis(array, positions, 1), positions)
    if skips_nan:
        # NumPy takes NaN for an infinity here, and warns of slices that have nothing else.
        require_values(np.isfinite(found.values).all(), "an extreme is not finite")
    return found


def _partials_example(_: Original, block: Array) -> Example:
    partials = np.empty(block.shape, [("vals", block.dtype), ("arg", np.intp)])
    partials["vals"] = np.nan_to_num(block)
    partials["arg"] = np.arange(block.size).reshape(block.shape)
    return example(np.argmax, partials, axis=(0,))


_DASK: Final = "dask.array.reductions"

pure(_DASK, "arg_chunk", Rule(arg_chunk, lambda _, block: example(np.max, np.argmax, block, (0,), 10)))
for _name in "arg_agg", "arg_combine", "nanarg_agg":
    pure(_DASK, _name, Rule(combine_positions, _partials_example, helpers=("arg_combine",)))
for _name in "argmax", "argmin":
    pure("numpy", _name)
    pure(_DASK, f"_nan{_name}")
