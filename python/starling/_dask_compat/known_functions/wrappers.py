"""Sees through the wrappers that libraries put around known functions.

Most are closures. No module has those under their names, so they are pickled by value, and only their code identifies
them.
"""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable, Mapping
from typing import Any, Final

_MISSING: Final = "xarray.core.missing"
_CREATION: Final = "dask.array.wrap"


def unwrap(function: Any) -> Any:
    """A function or a partial one that gives the same results for NumPy's arrays. Mostly that is the function
    itself."""
    kind = type(function)
    if kind is types.FunctionType:
        find_inner = _BY_MODULE.get(function.__globals__.get("__name__"))
        return function if find_inner is None else find_inner(function)
    if kind.__name__ == "vectorize" and kind.__module__ == "numpy":
        return _unwrap_vectorized(function)
    if kind.__name__ == "_BroadcastTrick":
        return unwrap_creation(function)
    return function


def unwrap_creation(function: Any) -> Any:
    """From Dask 2027.1 on, a `_BroadcastTrick` creates the blocks of `ones`, `zeros`, `full` and `empty`.

    Returns the partial function that such an object stands for, and any other value as it is.
    """
    kind = type(function)
    if kind.__name__ != "_BroadcastTrick" or kind.__module__ != _CREATION:
        return function
    create_block = getattr(sys.modules.get(_CREATION), "_broadcast_trick_inner", None)
    if create_block is None or not hasattr(function, "func"):
        return function
    return functools.partial(create_block, function.func)


def _closure_of(function: types.FunctionType) -> dict[str, Any]:
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    return {name: cell.cell_contents for name, cell in cells}


def _unwrap_keepdims(function: types.FunctionType) -> object:
    """Dask adds `keepdims` to these functions, which NumPy now has itself."""
    if function.__code__.co_name != "keepdims_wrapped_callable":
        return function
    inner = _closure_of(function).get("a_callable")
    numpy = sys.modules["numpy"]
    return inner if inner is numpy.argmax or inner is numpy.argmin else function


def _unwrap_empty_loop(function: types.FunctionType) -> object:
    """xarray's `interp` loops over the dimensions that the block shares with the new coordinates, which are rare."""
    closure = _closure_of(function) if function.__code__.co_name == "wrapper" else {}
    return closure.get("func", function) if closure.get("loop_axes") in ([], ()) else function


def _only_calls_global(value: object) -> object:
    return unwrap(value)


def _unwrap_stencil(function: types.FunctionType) -> object:
    """xgcm has a function for each pair of positions on a grid, which only calls the stencil."""
    if function.__code__.co_code != _only_calls_global.__code__.co_code:
        return function
    return function.__globals__.get(function.__code__.co_names[0], function)


def _unwrap_vectorized(function: Any) -> object:
    inner = function.pyfunc
    if type(inner) is not functools.partial or len(inner.args) != 1 or function.otypes is None:
        return function
    if inner.func is not getattr(sys.modules.get(_MISSING), "func_interpolate_na", None):
        return function
    if function.signature != "(dim0),(dim0)->(dim0)" or function.excluded:
        return function
    return functools.partial(interpolate_na, interpolator=inner.args[0], dtypes=function.otypes, options=inner.keywords)


def interpolate_na(*arrays: object, interpolator: object, dtypes: object, options: Mapping[str, object]) -> object:
    """What the tasks of xarray's `interpolate_na` call, as a function that can have a record."""
    of_series = functools.partial(sys.modules[_MISSING].func_interpolate_na, interpolator, **options)
    return sys.modules["numpy"].vectorize(of_series, dtypes, signature="(dim0),(dim0)->(dim0)")(*arrays)


_BY_MODULE: Final[dict[object, Callable[[types.FunctionType], object]]] = {
    "dask.array.chunk": _unwrap_keepdims,
    "xarray.computation.apply_ufunc": _unwrap_empty_loop,
    "xgcm.gridops": _unwrap_stencil,
}
