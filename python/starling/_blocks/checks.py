"""Compares a rule with its original on an example, before its first use."""

from __future__ import annotations

import functools
import warnings
from typing import Any

import numpy as np

from starling._blocks.comparison import OriginalCall, difference
from starling._blocks.decline import Declined
from starling._blocks.engine.passes import force
from starling._blocks.rules.table import Rule
from starling._dask_compat import block_functions
from starling.errors import NativeWarning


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
            result = force(rule.replace(function, *args, **kwargs))
            problem = difference(result, function(*args, **kwargs), rule.rounding, OriginalCall(function, args, kwargs))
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
