"""Lets a rule call the rule of another function. Dask has several functions that only call one of their arguments."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from starling._blocks import checks
from starling._blocks.decline import Declined, require
from starling._blocks.engine import steps
from starling._blocks.engine.lazy import Array, Block, as_block
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import Access, Example, Rounding, Rule, record_of


def call_rule(function: Original, /, *args: object, **kwargs: object) -> Any:
    """The result of the function's rule. Declines a function that has none, or that does more than compute."""
    record = record_of(function)
    if record is None or record.rule is None or record.access is not Access.NONE:
        raise Declined("the function that it calls has no native form")
    checks.require_checked(record, function)
    try:
        return record.rule.replace(function, *args, **kwargs)
    except TypeError:
        checks.require_signature(record.rule, args, kwargs)
        raise


def call_exact_rule(function: Original, /, *args: object, **kwargs: object) -> Any:
    """For a caller that promises the bits of its original."""
    record = record_of(function)
    if record is not None and record.rule is not None:
        require(record.rule.rounding is Rounding.EXACT, "the function that it calls would round differently")
    return call_rule(function, *args, **kwargs)


def pass_extra_kwargs(_: Original, function: Original, names: Sequence[str], /, *args: object, **kwargs: object) -> Any:
    """The rule for the wrapper through which `map_blocks` passes `block_id`."""
    keywords = kwargs | dict(zip(names, args, strict=False))
    return call_exact_rule(function, *args[len(names) :], **keywords)


def enforce_dtype(
    _: Original, *args: object, enforce_dtype: DTypeLike, enforce_dtype_function: Original, **kwargs: object
) -> Block:
    """Dask calls this for an operation with a computed scalar, as in `x - x.mean()`."""
    result = as_block(call_exact_rule(enforce_dtype_function, *args, **kwargs))
    require(np.can_cast(result.dtype, enforce_dtype, "same_kind"), "Dask refuses the dtype of the result")
    return steps.cast(result, enforce_dtype)


def _keywords_example(_: Original, block: Array) -> Example:
    return example(np.transpose, ("axes",), (1, 2, 0), block)


def _scalar_example(_: Original, block: Array) -> Example:
    return example(block, np.float64(0.1), enforce_dtype=block.dtype, enforce_dtype_function=np.add)


pure("dask.array.core", "_enforce_dtype", Rule(enforce_dtype, _scalar_example))
pure("dask.array.core", "_pass_extra_kwargs", Rule(pass_extra_kwargs, _keywords_example))
