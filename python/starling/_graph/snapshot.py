"""Copies the functions and arguments of tasks that are pickled later, since the program may change them meanwhile."""

from __future__ import annotations

import inspect
import io
import pickle
import re
import types
from typing import Any, Final

import cloudpickle
from dask.utils import methodcaller

from starling._dask_compat.graphs import GraphNode, Task

_BYTES_MAX: Final = 64 * 1024 * 1024
_DETERMINISTIC_MODULES: Final = re.compile(
    # Exclude submodules that draw random numbers or query databases, such as `numpy.random` and `pandas.io.sql`.
    r"(?!.*\.(?:random|sql)\b)"
    # Allow a leading underscore for modules that are written in C, such as `_operator`.
    r"_?"
    r"(?:builtins|cloudpickle|collections|copyreg|datetime|functools|operator|pathlib|re|types"
    r"|dateutil|pytz|zoneinfo|cytoolz|toolz|dask|numpy|pandas|pyarrow|adlfs|fsspec|gcsfs|s3fs|starling)"
    # Match the package itself, or any of its submodules.
    r"(?:\.|$)"
)


def _shared(index: int) -> Any:
    """A placeholder in the pickle for an object that is shared with the original instead of being copied.

    It is never called: `_Unpickler` replaces it with a function that looks up `index` in the list of shared objects.
    """
    raise NotImplementedError


class _Buffer(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > _BYTES_MAX:
            raise pickle.PicklingError("too large to copy")
        return super().write(data)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file)
        self.shared: list[Any] = []
        self.has_user_functions = False

    def reducer_override(self, obj: Any) -> Any:
        if obj is _shared:
            return NotImplemented
        is_function = isinstance(obj, types.FunctionType)
        module = (obj.__module__ if is_function else type(obj).__module__) or ""
        # Starling's own objects are shared, not copied. A future must remain the same object, and the optimization
        # passes recognize the other objects by their identity.
        if module.startswith("starling."):
            if isinstance(obj, GraphNode) and not isinstance(obj, Task):
                # If a `LazyTask` were shared, the function inside it would be neither copied nor examined.
                raise pickle.PicklingError("a lazy task, which would hide its function")
            self.shared.append(obj)
            return _shared, (len(self.shared) - 1,)
        reduction = super().reducer_override(obj)
        # cloudpickle returns `NotImplemented` for a function or class that can be imported by its name.
        is_pickled_by_value = reduction is not NotImplemented
        if is_pickled_by_value and isinstance(obj, type) and not _is_of_library(obj):
            # Within one process, cloudpickle does not copy such a class. Unpickling would return the original class,
            # and replace its methods with copies.
            raise pickle.PicklingError("a class that is pickled by value")
        if is_function and is_pickled_by_value and not _is_of_library(obj):
            self.has_user_functions = True
        return reduction


class _DeterminismCheck(_Pickler):
    def reducer_override(self, obj: Any) -> Any:
        is_named = isinstance(obj, type) or inspect.isroutine(obj)
        module = getattr(obj if is_named else type(obj), "__module__", None) or "builtins"
        if isinstance(obj, methodcaller):
            # This is how Dask calls a method by its name, as in `M.sample`.
            name = obj.method
        elif is_named:
            name = getattr(obj, "__name__", "")
        else:
            name = ""
        if name == "sample" or not _DETERMINISTIC_MODULES.match(module):
            raise pickle.PicklingError("may give another result")
        return super().reducer_override(obj)


def _is_of_library(obj: Any) -> bool:
    package = (obj.__module__ or "").partition(".")[0]
    return package in ("builtins", "dask", "pandas", "numpy", "pyarrow")


class _Unpickler(pickle.Unpickler):
    shared: list[Any]

    def find_class(self, module: str, name: str) -> Any:
        return self.shared.__getitem__ if (module, name) == (__name__, "_shared") else super().find_class(module, name)


def snapshot(value: Any) -> Any | None:
    """A deep copy, in which functions have copies of the variables that they read. None if the value is too large, or
    cannot be copied."""
    file = _Buffer()
    try:
        (pickler := _Pickler(file)).dump(value)
        file.seek(0)
        unpickler = _Unpickler(file)
        unpickler.shared = pickler.shared
        return unpickler.load()
    except Exception:
        return None


def may_have_user_functions(value: Any) -> bool:
    """True if the value contains a user's function that is pickled by value, with its closure and globals.

    It is also True if the value cannot be examined.
    """
    try:
        (pickler := _Pickler(_Buffer())).dump(value)
    except Exception:
        return True
    return pickler.has_user_functions


def is_deterministic(nodes: list[GraphNode]) -> bool:
    """True if these tasks call only known libraries, and neither draw random numbers nor query a database."""
    try:
        _DeterminismCheck(_Buffer()).dump(nodes)
    except Exception:
        return False
    return True
