"""Functions of tasks that travel with their code, so that workers of an earlier release can run them."""

from __future__ import annotations

import functools
import pickle
import types
import zlib
from collections.abc import Callable
from typing import Any, Final, Generic, ParamSpec, TypeVar

from starling._protocol import serialization
from starling._protocol.function_pickles import global_names

_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")

_CACHED_BYTES_MIN: Final = 4096
"""A function with a larger pickle is compressed, and each process loads it only once."""


class PortableFunction(Generic[_Parameters, _Result]):
    """Decorates a function without a closure or default arguments. It is pickled by value only once, so the calls that
    contain it need no cloudpickle. Any function of this package that it calls needs the decorator too, unless every
    release has it."""

    def __init__(self, function: Callable[_Parameters, _Result]) -> None:
        self._function = function
        self.__module__, self.__name__, self.__doc__ = function.__module__, function.__name__, function.__doc__

    def __call__(self, /, *args: _Parameters.args, **kwargs: _Parameters.kwargs) -> _Result:
        return self._function(*args, **kwargs)

    def __reduce__(self) -> tuple[Any, ...]:
        if len(self._pickled) < _CACHED_BYTES_MIN:
            return pickle.loads, (self._pickled,)
        return _load_once, (self._compressed,)

    def __dask_tokenize__(self) -> tuple[str, str]:
        return self._function.__module__, self.__name__

    @functools.cached_property
    def _pickled(self) -> bytes:
        return serialization.dumps_by_value(self._copy({}))

    @functools.cached_property
    def _compressed(self) -> bytes:
        return zlib.compress(self._pickled, 9)

    def _copy(self, copies: dict[object, Any]) -> Any:
        """A function without annotations, whose globals have copies of the portable functions that it calls."""
        if self not in copies:
            code, scope = self._function.__code__, dict(self._function.__globals__)
            copies[self] = types.FunctionType(code, scope)
            for name in global_names(code):
                if isinstance(scope.get(name), PortableFunction):
                    scope[name] = scope[name]._copy(copies)
        return copies[self]


@PortableFunction
def _load_once(compressed: bytes) -> Any:
    """The cache is in a module that every release has. It has an entry for each large function of the clients."""
    functions = vars(serialization).setdefault("portable_functions", {})
    if compressed not in functions:
        functions[compressed] = pickle.loads(zlib.decompress(compressed))
    return functions[compressed]
