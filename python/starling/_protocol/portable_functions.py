"""Functions of tasks that travel with their code, so that workers of an earlier release can run them."""

from __future__ import annotations

import functools
import pickle
import types
from collections.abc import Callable
from typing import Any

from starling._protocol import serialization


class PortableFunction:
    """Decorates a module's function. It is pickled by value only once, so the calls that contain it need no
    cloudpickle. Any function of this package that it calls needs the decorator too."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.__name__, self.__doc__ = function.__name__, function.__doc__

    def __call__(self, *args: Any) -> Any:
        return self._function(*args)

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (self._pickled,)

    def __dask_tokenize__(self) -> tuple[str, str]:
        return self._function.__module__, self.__name__

    @functools.cached_property
    def _pickled(self) -> bytes:
        # The copy has no annotations.
        return serialization.dumps_by_value(types.FunctionType(self._function.__code__, self._function.__globals__))
