"""Protects the result of a user's function or source from the other tasks of its process.

They may call the same code while this task waits for a store. So an array in borrowed memory is copied. After any other
value that might be borrowed, the task keeps its turn, except for a final write, which gets a copy of its data.
"""

from __future__ import annotations

import contextlib
import sys
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from starling._dask_compat.foreign_sources import is_foreign_source
from starling._dask_compat.known_functions import Access
from starling._dask_compat.sources import class_name
from starling._dask_compat.task_access import AccessFinder
from starling._protocol import ownership
from starling._worker.store_waits import waiting

_ARGUMENTS_LENGTH_MAX: Final = 64
"""A longer list is taken for data, such as a partition of a bag, and not searched for functions."""
_ARGUMENTS_DEPTH_MAX: Final = 2


def call_step(function: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
    """Calls a function after which its task may wait."""
    counts = _count_references(args)
    holder = [function(*args, **kwargs)]
    if ownership.is_owned(holder) or _is_unshared_argument(holder, args, counts):
        return holder.pop()
    # A known function returns new memory, or views of what the task has already.
    functions = [function]
    for argument in *args, *kwargs.values():
        functions += _find_functions(argument, _ARGUMENTS_DEPTH_MAX)
    if AccessFinder().of_value(functions) >= Access.UNKNOWN:
        _protect(holder)
    return holder.pop()


def protect_block(holder: list[Any], source: object) -> None:
    """Takes a list with the block that `source` has returned."""
    if not ownership.is_owned(holder) and is_foreign_source(source):
        _protect(holder)


@contextlib.contextmanager
def final_write(data: Any) -> Iterator[Any]:
    """Gives the array or frame to write, for a task that needs none of its earlier values afterwards."""
    task = waiting.current_task()
    if task is None or not task.has_borrowed_memory:
        yield data
        return
    copy = data.copy("K") if class_name(data) == "numpy.ndarray" else data.copy()
    task.has_borrowed_memory = False
    try:
        yield copy
    finally:
        task.has_borrowed_memory = True


def _protect(holder: list[Any]) -> None:
    task = waiting.current_task()
    if task is not None and not ownership.own(holder):
        task.has_borrowed_memory = True


def _count_references(args: Sequence[Any]) -> dict[int, tuple[int, int]]:
    """Counts the references to each array of numbers and to its base, by the array's id."""
    counts = {}
    for position in range(len(args)):
        # A variable for the array would count too.
        if class_name(args[position]) == "numpy.ndarray" and not args[position].dtype.hasobject:
            base_count = 0 if args[position].base is None else sys.getrefcount(args[position].base)
            own_count = sys.getrefcount(args[position]) + weakref.getweakrefcount(args[position])
            counts[id(args[position])] = own_count, base_count
    return counts


def _is_unshared_argument(holder: list[Any], args: Sequence[Any], counts_before: dict[int, tuple[int, int]]) -> bool:
    """True if the function has returned one of its arguments, and has kept neither that nor a view of it."""
    result_id = id(holder[0])
    if result_id not in counts_before:
        return False
    own_count, base_count = counts_before[result_id]
    return _count_references(args)[result_id] == (own_count + 1, base_count)


def _find_functions(value: Any, depth: int) -> Iterator[Callable[..., Any]]:
    if callable(value):
        yield value
    elif depth and type(value) in (tuple, list, dict) and len(value) <= _ARGUMENTS_LENGTH_MAX:
        for item in value.values() if type(value) is dict else value:
            yield from _find_functions(item, depth - 1)
