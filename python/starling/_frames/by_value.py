"""Sends the functions of tasks to workers as code, so that a worker of an earlier release can run them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

_Function = TypeVar("_Function", bound=Callable[..., Any])


def pickled_by_value(function: _Function) -> _Function:
    """For a function that workers of protocol 10 may lack. Its helpers need this decorator too, unless those
    workers have them."""
    # Pickling falls back to the code if the qualified name does not lead to the function.
    function.__qualname__ = f"<by value>.{function.__qualname__}"
    return function
