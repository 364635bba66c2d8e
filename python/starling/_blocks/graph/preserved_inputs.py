"""Decides whether a call *preserves its inputs*, which means that it is known to modify no array.

Only such a call may take lazily computed blocks, or share arrays with other steps of a fused task. Knowing the function
is not enough, since many known functions accept an output array or a function of the user. For example, `np.add(x, 1)`
preserves its inputs, but `np.add(x, 1, out=x)` and `np.add(x, 1, x)` do not.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling._dask_compat.block_functions import is_toolz
from starling._dask_compat.known_functions import UFUNC, Access, known_name, record_of, unwrap

_CHANGING_KEYWORDS: Final = frozenset(("out", "overwrite_input"))
_SCALARS: Final = frozenset((type(None), bool, int, float, str, slice))


class Part(NamedTuple):
    """A function that a partial or composed one calls, with its bound arguments."""

    function: Any
    args: Sequence[object]
    keywords: Mapping[str, object]


def parts_of(function: Any) -> Iterator[Part]:
    """Yields the functions that a partial, curried or composed function calls, in the order of the calls."""
    function = unwrap(function)
    if type(function) is functools.partial or is_toolz(function, "curry"):
        first, *later = parts_of(function.func)
        yield Part(first.function, (*first.args, *function.args), {**first.keywords, **(function.keywords or {})})
        yield from later
    elif is_toolz(function, "Compose"):
        for part in function.first, *function.funcs:
            yield from parts_of(part)
    else:
        yield Part(function, (), {})


def call_preserves_inputs(function: object, count: int, keywords: Sequence[str], literals: Sequence[object]) -> bool:
    """True if a call with `count` positional arguments is known to modify no array.

    `literals` are the constant arguments of the call, which no task computes.
    """
    if not _CHANGING_KEYWORDS.isdisjoint(keywords) or not all(map(_is_harmless_value, literals)):
        return False
    first, *later = parts_of(function)
    if "copy" in keywords and _may_work_in_place(first.function):
        return False
    record = record_of(first.function)
    if record is None:
        return _is_harmless_value(function)
    if record.name == "dask:apply" and not first.args and not later:
        # The keyword arguments of `apply` are computed, so they may include `out`. But `full_like`, with which scans
        # start, has no such parameter.
        return bool(literals) and known_name(literals[0]) == "numpy:full_like"
    if record.access is Access.WRITES:
        # A target other than a Zarr array may keep the block, or modify it.
        writes_zarr = any(type(literal).__module__.startswith("zarr.") for literal in literals)
        return writes_zarr and not record.changes_arguments and not later and _has_harmless_arguments(first)
    count_max = first.function.nin if record.name == UFUNC else record.positional_max
    if count_max is not None and len(first.args) + count > count_max:
        return False
    return _is_harmless_value(function)


def _is_harmless_value(value: Any) -> bool:
    """False if the value contains a function that may modify an array, or write."""
    kind = type(value)
    if kind in (tuple, list, dict):
        return all(map(_is_harmless_value, _without_scalars(value.values() if kind is dict else value)))
    if kind.__name__ == "Aggregation" and kind.__module__ == "flox.aggregations":
        return all(map(_is_of_flox, _without_scalars(vars(value).values())))
    if not callable(value):
        return True
    return all(_is_harmless_function(part.function) and _has_harmless_arguments(part) for part in parts_of(value))


def _without_scalars(values: Iterable[object]) -> list[object]:
    """Drops the scalars, which are most arguments. That saves a function call for each."""
    return [value for value in values if type(value) not in _SCALARS]


def _is_harmless_function(function: object) -> bool:
    if isinstance(function, type) and function.__module__.partition(".")[0] in ("builtins", "numpy"):
        return True
    record = record_of(function)
    return record is not None and not record.changes_arguments and record.access is not Access.WRITES


def _may_work_in_place(function: object) -> bool:
    """True if `copy=False` may make the function modify its argument, as it does for `nan_to_num`."""
    return known_name(function) != "dask:astype"


def _has_harmless_arguments(part: Part) -> bool:
    if part.keywords.get("copy", True) is not True and _may_work_in_place(part.function):
        return False
    return _CHANGING_KEYWORDS.isdisjoint(part.keywords) and _is_harmless_value((*part.args, *part.keywords.values()))


def _is_of_flox(attribute: object) -> bool:
    """False if an attribute of a flox aggregation contains a function of the user."""
    if type(attribute) is tuple:
        return all(map(_is_of_flox, attribute))
    if not callable(attribute):
        return True
    module = getattr(next(parts_of(attribute)).function, "__module__", None)
    return str(module).partition(".")[0] in ("flox", "numpy")
