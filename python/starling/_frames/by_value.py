"""Pickles task functions by value, so that workers of an earlier release can run them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

_Function = TypeVar("_Function", bound=Callable[..., Any])


def pickled_by_value(function: _Function) -> _Function:
    """Decorates a function that workers of protocol 10 may lack. Any new helper that it calls needs the decorator
    too."""
    # Pickling falls back to the code if the qualified name does not lead to the function.
    function.__qualname__ = f"<by value>.{function.__qualname__}"
    return function
