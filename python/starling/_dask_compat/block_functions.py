"""The known releases of the packages of arrays, and the private members that `_blocks/` needs of them."""

from __future__ import annotations

import functools
import importlib
import sys
import types
from collections.abc import Callable
from typing import Any, Final

from starling._dask_compat.releases import Version, format_version, name_release, version_of
from starling._protocol.function_pickles import global_names

SHUFFLE_MODULE: Final = "dask.array._shuffle"

VERSIONS: Final[dict[str, tuple[Version, Version]]] = {
    "dask": ((2025, 4), (2028,)),
    "flox": ((0, 10), (1,)),
    "numbagg": ((0, 8), (1,)),
    "numpy": ((2,), (3,)),
    "xarray": ((2025, 1), (2028,)),
    "xclim": ((1,), (2,)),
    "xgcm": ((0, 10), (1,)),
    "xhistogram": ((0, 3, 2), (1,)),
    "zarr": ((3, 1), (4,)),
}
"""The first known release of each package, and the first one that is not."""


def is_toolz(value: Any, name: str) -> bool:
    """True for an instance of `Compose` or `curry`, of toolz or cytoolz."""
    return type(value).__name__ == name and type(value).__module__ in ("toolz.functoolz", "cytoolz.functoolz")


@functools.cache
def why_unknown(package: str) -> str | None:
    """A reason if the installed release is not among the known ones."""
    if package not in VERSIONS or VERSIONS[package][0] <= version_of(package) < VERSIONS[package][1]:
        return None
    first, end = map(format_version, VERSIONS[package])
    return f"{name_release(package)} is not among the known releases, from {first} and before {end}"


def with_helpers(function: Any, **helpers: Any) -> Callable[..., Any]:
    """A copy of a function that calls these helpers instead of those of its module, which stays as it is. Their names
    lack leading underscores."""
    scope = function.__globals__ | {_spell_helper(function, name): helper for name, helper in helpers.items()}
    copy = types.FunctionType(function.__code__, scope, function.__name__, function.__defaults__, function.__closure__)
    copy.__kwdefaults__ = function.__kwdefaults__
    return copy


def helper_of(function: Any, name: str) -> Any:
    """The original of one of those helpers."""
    return function.__globals__[_spell_helper(function, name)]


@functools.cache
def _spell_helper(function: types.FunctionType, name: str) -> str:
    """Raises `LookupError` unless the module has the helper, and the function refers to it."""
    # A worker has replaced the code of Dask's readers and writers.
    codes = function.__code__, getattr(function, "__wrapped__", function).__code__
    for spelling in name, f"_{name}":
        if spelling in function.__globals__ and any(spelling in global_names(code) for code in codes):
            return spelling
    raise LookupError(f"{function.__module__}.{function.__name__} has no helper {name}")


def flox_aggregation(name: str, dtype: object) -> Any:
    """The `Aggregation` that flox gives its tasks for an array of this dtype."""
    return sys.modules["flox.aggregations"]._initialize_aggregation(name, None, dtype, float("nan"), 0, None)


def interpolate_linearly(known: object, rows: object, wanted: object) -> Any:
    """The formula of SciPy's `interp1d`, which differs between releases. It only indexes `rows`."""
    formula = importlib.import_module("scipy.interpolate").interp1d._call_linear
    return formula(types.SimpleNamespace(x=known, _y=rows), wanted)


def clip_ufunc() -> Any:
    return sys.modules["numpy._core.umath"].clip


def strided_loop(ufunc: Any, dtypes: tuple[Any, ...]) -> object:
    """A capsule with the inner loop that NumPy would call for these types of inputs and output."""
    _, capsule = ufunc._resolve_dtypes_and_context(dtypes)
    ufunc._get_strided_loop(capsule)
    return capsule
