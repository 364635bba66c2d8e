"""Recognizes arrays that are expressions: those of Dask's `array.query-planning`, and of the package dask-array."""

from __future__ import annotations

import sys
from typing import Any, Final

_MODULES: Final = ("dask.array._array_expr.", "dask_array.")


def is_expression_array(value: object) -> bool:
    """True for such an array, and for a node of its expression."""
    return _is_their_class(type(value))


def has_expression_array(expression: Any) -> bool:
    """`expression` is `None` for a graph with layers. With Dask's setting, any array in that is an expression too."""
    if expression is None:
        return _is_their_class(getattr(sys.modules.get("dask.array"), "Array", object))
    return any(map(is_expression_array, expression.walk()))


def _is_their_class(cls: type) -> bool:
    return any(base.__module__.startswith(_MODULES) for base in cls.__mro__)
