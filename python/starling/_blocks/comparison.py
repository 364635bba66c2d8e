"""Decides whether a rule has the result of its original.

Most rules must give the same values. One that sums floats in another order is right if it is near the original's
result, or near the one that the original gives in `float64`: a long sum of NumPy in `float32` can be wrong by percents.

Each element has its own tolerance, which is how far it moves when its terms change in their last bits. For a sum that
is a few ulps of the sum of the terms' magnitudes. An input that is no term of an element does not affect its tolerance.
"""

from __future__ import annotations

import copy
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._dask_compat.known_functions import Rounding

Array = NDArray[Any]

_ULPS: Final = 8
"""The rounding of a term or a result, in the precision of the result."""
_FIT_ULPS: Final = 4096
"""The errors of two methods of least squares, in `float64`."""
_RANDOM_PROBES: Final = 4
"""One random change of the terms may cancel by chance."""


class OriginalCall(NamedTuple):
    """A call of the original function, whose arguments are not lazy.

    Unless the rule is exact, the comparison may repeat the call with other arguments.
    """

    function: Callable[..., object]
    args: Sequence[object]
    kwargs: Mapping[str, object]


def difference(result: object, expected: object, rounding: Rounding, call: OriginalCall) -> str | None:
    """How a rule's result differs from the one that the call has given, if it does."""
    our_parts = list(_parts(result))
    their_parts = list(_parts(expected))
    if len(our_parts) != len(their_parts):
        return f"it has {len(our_parts)} parts instead of {len(their_parts)}"
    bounds: list[_Bound] | None = None
    for position, (our_part, their_part) in enumerate(zip(our_parts, their_parts, strict=True)):
        if type(our_part) is not type(their_part):
            return f"it is a {type(our_part).__name__} instead of a {type(their_part).__name__}"
        ours = np.asarray(our_part)
        theirs = np.asarray(their_part)
        if ours.shape != theirs.shape or ours.dtype != theirs.dtype:
            return f"it is {ours.dtype}{list(ours.shape)} instead of {theirs.dtype}{list(theirs.shape)}"
        is_right = _is_equal(ours, theirs)
        if rounding is not Rounding.EXACT and ours.dtype.kind == "f":
            is_right |= _is_near(ours, theirs, 0.0)
            if not is_right.all():
                bounds = bounds or _measure_bounds(call, rounding, their_parts)
                is_right |= _is_near(ours, bounds[position].reference, bounds[position].tolerance)
        if not is_right.all():
            index = tuple(map(int, np.unravel_index(np.argmin(is_right), ours.shape)))
            return f"at {index} it has {ours[index]} instead of {theirs[index]}"
    return None


def _parts(value: object) -> Iterator[object]:
    if type(value) is dict:
        value = sorted(value.items())
    elif hasattr(value, "arrays"):
        # The parts of flox's variance. Each of its engines has its own dtype for the counts.
        *sums, counts = value.arrays
        value = [*sums, counts.astype(float)]
    if isinstance(value, (list, tuple)):
        for item in value:
            yield from _parts(item)
    elif type(value) is np.ndarray and value.dtype.names:
        yield from (value[name] for name in value.dtype.names)
    else:
        yield value


def _arrays_of(value: object) -> list[Array]:
    return [part for part in _parts(value) if isinstance(part, np.ndarray)]


def _is_equal(ours: Array, theirs: Array) -> Array:
    are_both_nan = (ours != ours) & (theirs != theirs)
    return np.asarray((ours == theirs) | are_both_nan)


def _is_near(ours: Array, reference: Array, tolerance: Array | float) -> Array:
    """Also allows for the rounding of the result itself."""
    limits = np.finfo(ours.dtype)
    with np.errstate(all="ignore"):
        ulp = limits.eps * abs(reference) + limits.smallest_subnormal
        is_within = np.isfinite(reference) & (abs(ours - reference) <= tolerance + _ULPS * ulp)
        return np.asarray(is_within | _is_equal(ours, reference.astype(ours.dtype)))


def _coarsest_epsilon(parts: Sequence[object]) -> float:
    dtypes = [np.asarray(part).dtype for part in parts]
    return max(float(np.finfo(dtype).eps) for dtype in dtypes if dtype.kind == "f")


class _Bound(NamedTuple):
    """For each element of one part of a result."""

    reference: Array
    tolerance: Array


def _measure_bounds(call: OriginalCall, rounding: Rounding, expected: Sequence[object]) -> list[_Bound]:
    epsilon = _coarsest_epsilon(expected)
    arrays = _arrays_of(call.args[0])
    term_count = sum(array.size for array in arrays) // max(np.asarray(part).size for part in expected)
    # One group may have all labels.
    term_count = max([term_count, *(array.size for array in _arrays_of(list(call.args[1:])))])
    # The reference is rounded too, once for each term.
    reference_ulps = term_count + (_FIT_ULPS if rounding is Rounding.FIT else 0)
    reference_error = reference_ulps * float(np.finfo(float).eps)
    # A block is summed in `float64`, but each partial result is added in its own precision.
    step = (_ULPS + len(arrays)) * epsilon + reference_error
    generator = np.random.default_rng(0)

    def evaluate(change: Callable[[Array], Array]) -> list[Array]:
        return _evaluate_in_float64(call, rounding, change)

    def distances(change: Callable[[Array], Array]) -> list[Array]:
        return [abs(moved - part) for moved, part in zip(evaluate(change), reference, strict=True)]

    with warnings.catch_warnings(), np.errstate(all="ignore"):
        warnings.simplefilter("ignore")
        reference = evaluate(lambda terms: terms)
        if rounding is Rounding.WEIGHTED_SUM:
            probes = [[step * part for part in evaluate(np.abs)]]
        elif rounding is Rounding.HISTOGRAM:
            # NumPy takes the differences of a cumulative sum, whose error is that of all weights.
            total = sum(np.nansum(abs(weights), dtype=float) for weights in _arrays_of(call.args[-1]))
            probes = [[step * part + _ULPS * np.finfo(float).eps * total for part in evaluate(np.abs)]]
        elif rounding is Rounding.PRODUCT:
            # Nothing cancels. But the factors may be cast to the dtype of the result.
            dtype = np.asarray(expected[0]).dtype
            reference = evaluate(lambda factors: factors.astype(dtype).astype(float))
            probes = []
        else:
            # A sum moves most if all its terms rise. A variance or a slope moves only if they change unevenly.
            probes = [distances(lambda terms: terms + step * abs(terms))]
            for _ in range(_RANDOM_PROBES):
                probes.append(distances(lambda terms: terms * (1 + step * generator.uniform(-1, 1, terms.shape))))
        probes.append([reference_error * abs(part) for part in reference])
    bounds = []
    for part, *moves in zip(reference, *probes, strict=True):
        bounds.append(_Bound(part, np.nan_to_num(moves, posinf=0).max(axis=0)))
    return bounds


def _evaluate_in_float64(call: OriginalCall, rounding: Rounding, change: Callable[[Array], Array]) -> list[Array]:
    """The parts of the result for changed terms. A part that is not of floats is 0."""
    if rounding is Rounding.HISTOGRAM:
        # Changed values would fall into other bins.
        args = [*call.args[:-1], _widen(call.args[-1], change)]
        kwargs = call.kwargs
    else:
        # The further arrays of a reduction are labels.
        change_others = None if rounding is Rounding.REDUCTION else change
        args = [_widen(call.args[0], change), *(_widen(value, change_others) for value in call.args[1:])]
        kwargs = {name: _widen(value, change_others) for name, value in call.kwargs.items()}
    parts = map(np.asarray, _parts(call.function(*args, **kwargs)))
    return [part.astype(float) if part.dtype.kind == "f" else np.zeros(()) for part in parts]


def _widen(value: object, change: Callable[[Array], Array] | None) -> object:
    """Replaces the dtype `float32` by `float64`. With a `change`, it also converts and changes the arrays."""
    if type(value) is np.ndarray:
        if change is None or value.dtype.kind not in "biuf":
            return value
        return change(value.astype(float))
    if type(value) is list or type(value) is tuple:
        return type(value)(_widen(item, change) for item in value)
    if type(value) is dict:
        # The partial results of flox have their labels, and those of Dask their counts. Neither is rounded.
        return {name: item if name in ("groups", "n") else _widen(item, change) for name, item in value.items()}
    if type(value).__module__ == "flox.aggregations" and hasattr(value, "dtype"):
        aggregation = copy.copy(value)
        vars(aggregation)["dtype"] = _widen(value.dtype, None)
        return aggregation
    if isinstance(value, (str, type, np.dtype)) and value in (np.float32, "f4", "<f4", "float32"):
        return np.dtype(float)
    return value
