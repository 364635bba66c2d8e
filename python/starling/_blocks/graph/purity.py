"""Tells the calls that are known to change none of their arguments. Only such calls of several tasks share arrays."""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from starling._dask_compat.block_functions import UFUNC, is_toolz, name_of

_CHANGING_KEYWORDS: Final = frozenset(("out", "overwrite_input"))
_WITH_THREE_INPUTS: Final = ("numpy.clip", "numpy.sliding_window_view", "numpy.where")
_METHODS: Final = ("reshape", "transpose")
"""The methods of blocks that Dask calls by name."""


def parts_of(function: Any) -> Iterator[tuple[Any, Sequence[Any], Mapping[str, Any]]]:
    """The functions that a partial or composed one calls, each with its bound arguments."""
    if type(function) is functools.partial or is_toolz(function, "curry"):
        (first, args, keywords), *later = parts_of(function.func)
        yield first, (*args, *function.args), {**keywords, **(function.keywords or {})}
        yield from later
    elif is_toolz(function, "Compose"):
        for part in function.first, *function.funcs:
            yield from parts_of(part)
    else:
        yield function, (), {}


def is_pure(function: Any, count: int, keywords: Sequence[str], literals: Sequence[Any]) -> bool:
    """For a call with `count` positional arguments. `literals` are those of its arguments that no task computes."""
    first, bound, _ = next(parts_of(function))
    # A further argument of NumPy's functions may be their output.
    if (name := name_of(first) or "").startswith("numpy."):
        count_max = first.nin if name == UFUNC else 3 if name in _WITH_THREE_INPUTS else 2
        if len(bound) + count > count_max:
            return False
    # Other targets may keep the block, or change it.
    if name == "dask.load_store_chunk" and not any(type(it).__module__.startswith("zarr.") for it in literals):
        return False
    return _CHANGING_KEYWORDS.isdisjoint(keywords) and _is_known(function) and all(map(_is_known, literals))


def _is_known(value: Any) -> bool:
    """False if the value has a function that is not known."""
    kind = type(value)
    if kind in (tuple, list, dict):
        return all(map(_is_known, value.values() if kind is dict else value))
    if kind.__name__ == "Aggregation" and kind.__module__ == "flox.aggregations":
        functions = (it for value in vars(value).values() for it in (value if type(value) is tuple else (value,)))
        modules = (getattr(next(parts_of(it))[0], "__module__", None) for it in functions if callable(it))
        return all(str(module).partition(".")[0] in ("flox", "numpy") for module in modules)
    if kind.__name__ == "methodcaller" and kind.__module__ == "dask.utils":
        return value.method in _METHODS
    if not callable(value) or (isinstance(value, type) and value.__module__.partition(".")[0] in ("builtins", "numpy")):
        return True
    return all(
        (name_of(function) or (function is not value and _is_known(function)))
        and _CHANGING_KEYWORDS.isdisjoint(keywords)
        and _is_known((*args, *keywords.values()))
        for function, args, keywords in parts_of(value)
    )
