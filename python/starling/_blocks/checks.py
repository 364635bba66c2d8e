"""Compares a rule with its original: on an example before its first use, and on each call in the mode `compare`."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from starling._blocks.decline import Declined
from starling._blocks.engine.passes import force
from starling._blocks.rules.table import Rule
from starling._dask_compat import block_functions
from starling.errors import NativeWarning

_ULPS_MAX: Final = 4096
"""The original may lose so much of the largest magnitude in a long sum."""


@functools.cache
def why_disabled(rule: Rule, function: Any) -> str | None:
    """A reason if the rule does not know the function's release, or gives another result for its example."""
    name = block_functions.name_of(function) or "dask.compose"
    if reason := block_functions.why_unknown("numpy") or block_functions.why_unknown(name.partition(".")[0]):
        return reason
    if rule.example is None:
        return None
    try:
        args, kwargs = rule.example(function, example_block())
        with np.errstate(all="ignore"):
            problem = difference(force(rule.replace(function, *args, **kwargs)), function(*args, **kwargs), rule, args)
    except Declined:
        return None
    except Exception as error:
        problem = repr(error)
    if problem:
        reason = f"the native form of {name} fails its check with the installed packages: {problem}"
        warnings.warn(f"{reason}. The original runs instead.", NativeWarning, stacklevel=1)
    return reason


def example_block() -> Any:
    block = (np.arange(120, dtype="f4") * 37 % 101 / 32).reshape(4, 5, 6)
    block[1, 2, 3] = block[3, 0, 0] = np.nan
    return block


def difference(result: Any, expected: Any, rule: Rule, arguments: Any) -> str | None:
    """How a result differs from the original's, if it does."""
    scale = None if rule.is_exact else max(map(_magnitude, _leaves([arguments, expected])), default=0.0)
    ours, theirs = list(_leaves(result)), list(_leaves(expected))
    if len(ours) != len(theirs):
        return f"it has {len(ours)} parts instead of {len(theirs)}"
    return next(filter(None, (_difference(*pair, scale) for pair in zip(ours, theirs, strict=True))), None)


def _leaves(value: Any) -> Iterator[Any]:
    # flox has a class for the parts of a variance.
    value = sorted(value.items()) if type(value) is dict else getattr(value, "arrays", value)
    if isinstance(value, (list, tuple)):
        for item in value:
            yield from _leaves(item)
    elif type(value) is np.ndarray and value.dtype.names:
        yield from (value[name] for name in value.dtype.names)
    else:
        yield value


def _magnitude(value: Any) -> float:
    is_numeric = type(value) is np.ndarray and value.dtype.kind in "fiu"
    return float(np.abs(value[np.isfinite(value)].astype(float)).max(initial=0)) if is_numeric else 0.0


def _difference(ours: Any, theirs: Any, scale: float | None) -> str | None:
    if type(ours) is not type(theirs):
        return f"it is a {type(ours).__name__} instead of a {type(theirs).__name__}"
    ours, theirs = np.asarray(ours), np.asarray(theirs)
    if (ours.shape, ours.dtype) != (theirs.shape, theirs.dtype):
        return f"it is {ours.dtype}{list(ours.shape)} instead of {theirs.dtype}{list(theirs.shape)}"
    with np.errstate(all="ignore"):
        is_equal = (ours == theirs) | ((ours != ours) & (theirs != theirs))
        if scale is not None and ours.dtype.kind == "f":
            is_equal |= abs(ours - theirs) <= _ULPS_MAX * float(np.finfo(ours.dtype).eps) * scale
    if np.all(is_equal):
        return None
    index = tuple(map(int, np.unravel_index(np.argmin(is_equal), ours.shape)))
    return f"at {index} it has {ours[index]} instead of {theirs[index]}"
