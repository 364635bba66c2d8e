"""Checks a rule before its first use: the library's release, its helpers, and the result for an example."""

from __future__ import annotations

import functools
import inspect
import warnings
from collections.abc import Callable, Mapping, Sequence

import numpy as np

from starling._blocks.comparison import OriginalCall, difference
from starling._blocks.decline import Declined, RuleFailed, is_dry_run
from starling._blocks.engine import library
from starling._blocks.engine.lazy import Array
from starling._blocks.engine.passes import force
from starling._dask_compat import block_functions
from starling._dask_compat.known_functions import Check, KnownFunction, Rule
from starling.errors import FutureCancelledError, NativeWarning


def require_checked(record: KnownFunction, function: Callable[..., object]) -> None:
    """Raises `RuleFailed` if the function's rule fails its check, and `Declined` if it cannot be checked."""
    refusal = _check(record, function, is_dry_run(), library.is_available())
    if refusal is not None:
        raise type(refusal)(*refusal.args)


def require_signature(rule: Rule, args: Sequence[object], kwargs: Mapping[str, object]) -> None:
    """Declines a call whose arguments the rule does not take."""
    try:
        inspect.signature(rule.replace).bind(None, *args, **kwargs)
    except TypeError:
        raise Declined("the call has other arguments than the native form") from None


@functools.cache
def _check(
    record: KnownFunction, function: Callable[..., object], skips_example: bool, has_kernels: bool
) -> Declined | None:
    """`has_kernels` is only a key of the cache: a user's process gets them when it starts a worker in threads."""
    assert record.rule is not None
    reason = block_functions.why_unknown("numpy") or block_functions.why_unknown(record.package)
    if reason:
        return Declined(reason)
    try:
        for helper in record.rule.helpers:
            block_functions.helper_of(function, helper)
        problem = None if skips_example else try_example(record.rule, function)
    except Declined as declined:
        return Declined(str(declined))
    except (FutureCancelledError, MemoryError):
        raise
    except Exception as error:
        problem = repr(error)
    if problem is None:
        return None
    reason = f"the native form of {record.name} fails its check with the installed packages: {problem}"
    warnings.warn(f"{reason}. The original runs instead.", NativeWarning, stacklevel=1)
    return RuleFailed(reason)


def try_example(rule: Rule, function: Callable[..., object]) -> str | None:
    """How the rule's result for its example differs from the original's, if it does."""
    if rule.example is Check.FIRST_BLOCK:
        return None
    # Each side has its own arguments, since a write changes its target.
    ours = rule.example(function, _example_block())
    theirs = rule.example(function, _example_block())
    original = OriginalCall(theirs.function or function, list(map(force, theirs.args)), theirs.kwargs)
    with np.errstate(all="ignore"):
        result = force(rule.replace(original.function, *ours.args, **ours.kwargs))
        expected = original.function(*original.args, **original.kwargs)
        if ours.read_back and theirs.read_back:
            result = ours.read_back()
            expected = theirs.read_back()
        return difference(result, expected, rule.rounding, original)


def _example_block() -> Array:
    block: Array = (np.arange(120, dtype="f4") * 37 % 101 / 32).reshape(4, 5, 6)
    block[1, 2, 3] = block[3, 0, 0] = np.nan
    return block
