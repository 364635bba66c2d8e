"""Runs a fast path inside a task, and falls back to the original code. This is `_fallbacks.Attempt` for tasks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from starling import _fallbacks
from starling._protocol.portable_functions import PortableFunction


@PortableFunction
def run_fast_path(optimization: str, fast_path: Callable[[], Any], original: Callable[[], Any]) -> Any:
    """Returns the result of `fast_path`, or that of `original` if `fast_path` declines by returning None.

    If `fast_path` raises, `original` runs too. The failure is reported under the name `optimization`, but only once
    `original` has succeeded. Otherwise the input is at fault, and the program gets the error of `original` alone.
    """
    failure = None
    try:
        result = fast_path()
        if result is not None:
            return result
    except _fallbacks.DELIBERATE:
        raise
    except Exception as error:
        failure = _fallbacks.Failure.of(optimization, error)
    result = original()
    if failure is not None:
        failure.report()
    return result
