"""Keeps a summary of each pending call, for the note that `call_notes.py` writes if the call fails.

The summary has only the small, immutable arguments, and a way to find the names of the parameters, so it keeps no large
data alive. This module runs for every call and must be cheap. The costly work is left to `call_notes.py`, which runs
only after a failure.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import operator
import os
import sys
import types
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

if TYPE_CHECKING:
    from starling._core.task import Task

_SMALL_TYPES: Final = frozenset((int, float, bool, complex, type(None)))
_SMALL_CLASSES: Final = (
    ("datetime", "date"),
    ("datetime", "time"),
    ("datetime", "timedelta"),
    ("decimal", "Decimal"),
    ("fractions", "Fraction"),
    ("numpy", "number"),
    ("numpy", "datetime64"),
    ("pandas", "Period"),
    ("cftime", "datetime"),
)
"""The module and name of each class. A module that has not been imported is skipped, since it has no instances."""
_CHARACTERS_MAX: Final = 2000
_WRAPPERS_MAX: Final = 16


class Callee:
    """A function, and the keyword arguments that its calls share."""

    __slots__ = ("bound_count", "keywords", "name", "parameters")

    def __init__(self, name: str, function: Callable[..., Any], keywords: Mapping[str, Any]) -> None:
        self.name = name
        self.parameters: types.CodeType | Callable[..., Any] | None = None
        """The source of the parameter names: the code of a Python function, or a built-in function."""
        self.bound_count = 0
        """The number of leading parameters that a method or a partial function fills itself."""
        self.keywords = dict(zip(keywords, keep_arguments(keywords.values()), strict=True)) if keywords else {}
        if type(function) is types.FunctionType and not function.__dict__:
            self.parameters = function.__code__
        else:
            # An object may do anything when it is asked for an attribute.
            with contextlib.suppress(Exception):
                self._find_parameters(function)

    def _find_parameters(self, function: Any) -> None:
        for _ in range(_WRAPPERS_MAX):
            if isinstance(function, functools.partial):
                function, self.bound_count = function.func, self.bound_count + len(function.args)
            elif isinstance(function, types.MethodType):
                function, self.bound_count = function.__func__, self.bound_count + 1
            elif isinstance(function, type):
                function, self.bound_count = getattr(function, "__init__", None), self.bound_count + 1
            elif hasattr(function, "__wrapped__"):
                function = function.__wrapped__
            elif isinstance(function, types.FunctionType):
                self.parameters = function.__code__
                return
            elif isinstance(function, types.BuiltinFunctionType):
                # A method would keep its object alive.
                self.parameters = function if isinstance(function.__self__, types.ModuleType) else None
                return
            elif isinstance(method := type(function).__call__, types.FunctionType):
                function, self.bound_count = method, self.bound_count + 1
            else:
                return


KeptCall: TypeAlias = tuple[Callee, Sequence[Any]]
"""A callee with its positional arguments. This is a plain tuple, which saves a constructor call for each task."""


def keep_arguments(arguments: Iterable[Any]) -> list[Any]:
    """Replaces all but numbers, dates, paths and short strings by `...`."""
    kept: list[Any] = []
    for value in arguments:
        if isinstance(value, str):
            kept.append(value if len(value) <= _CHARACTERS_MAX else ...)
        else:
            kind: type = type(value)
            kept.append(value if kind in _SMALL_TYPES or _is_small(kind) else ...)
    return kept


@functools.lru_cache(256)
def _is_small(kind: type) -> bool:
    if issubclass(kind, os.PathLike):
        return kind.__module__.partition(".")[0] == "pathlib"
    classes = (getattr(sys.modules.get(module), name, None) for module, name in _SMALL_CLASSES)
    return any(isinstance(base, type) and issubclass(kind, base) for base in classes)


def keep_calls(callee: Callee, tasks: Sequence[Task], calls: Sequence[Sequence[Any]]) -> None:
    """Stores each call on its task until the task has finished.

    The session also keeps the latest calls, to explain the failures of their dependents.
    """
    if not tasks:
        return
    if not _SMALL_TYPES.issuperset(map(type, itertools.chain.from_iterable(calls))):
        calls = list(map(keep_arguments, calls))
    kept = list(zip(itertools.repeat(callee), calls))
    for task, call in zip(tasks, kept, strict=True):
        # The user's key may belong to an earlier call.
        if task.call is None and task.status != "finished":
            task.call = call
    tasks[0]._session.recent_calls.extend(zip(map(operator.attrgetter("key"), tasks), kept, strict=True))
