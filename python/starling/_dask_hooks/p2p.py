"""Runs Dask's shuffles, joins and rechunks by tasks where a program asks for the method `p2p` or `disk`.

`p2p` is a plugin of Dask's own scheduler, and `disk` loses the rows that other machines have written. Here the tasks of
a shuffle exchange their parts directly. Dask chooses before a client sees the graph, so the functions that choose are
wrapped.
"""

from __future__ import annotations

import functools
import inspect
import sys
import warnings
from collections.abc import Callable, Iterable
from typing import Any, Final

from starling._dask_compat import patching

SHUFFLE_METHOD: Final = "dataframe.shuffle.method"
RECHUNK_METHOD: Final = "array.rechunk.method"
_DISK_SHUFFLES: Final = {
    "partd": ("bag_groupby", "this bag was grouped", "shuffle='tasks'"),
    "zpartd": ("lower_shuffle", "this frame was optimized", "shuffle_method='tasks'"),
}
"""By the prefix of the key of a shuffle's files: the patch that replaces it, and the words for messages."""

_is_replaced = False


def replace(is_wanted: bool) -> None:
    """Begins or ends the replacement."""
    global _is_replaced
    _is_replaced = is_wanted
    if is_wanted:
        _install()


def warn_of_files(keys: Iterable[Any]) -> None:
    """Checks a graph for workers that may have different disks. A shuffle by `disk` in it is refused if Starling cannot
    replace that method. Otherwise it was made before any client, and gets a warning."""
    if "partd" not in sys.modules:
        return
    singles = (key[0] for key in keys if type(key) is tuple and len(key) == 1 and type(key[0]) is str)
    for prefix in _DISK_SHUFFLES.keys() & {name.partition("-")[0] for name in singles}:
        patch, subject, option = _DISK_SHUFFLES[prefix]
        danger = "the shuffle method `disk` would lose the data that other machines write"
        patching.refuse_without((patch,), danger, f"give {option}")
        warnings.warn(
            f"{subject} before a client existed, and loses items unless all workers share one temporary folder: "
            f"create the client first, or give {option}",
            RuntimeWarning,
            stacklevel=1,
        )


@functools.cache
def _install() -> None:
    patching.attach("lower_shuffle", _lower_shuffle)
    patching.attach("lower_merge", functools.partial(_lower_by_tasks, "shuffle_method"))
    patching.attach("frame_shuffle", functools.partial(_call_with_tasks, "shuffle_method", SHUFFLE_METHOD))
    patching.attach("rechunk", functools.partial(_call_with_tasks, "method", RECHUNK_METHOD))
    patching.attach("bag_groupby", _group_bag_by_tasks)


def _is_chosen(name: str, method: object, setting: str) -> bool:
    import dask.config

    return _is_replaced and bool((method or dask.config.get(setting, None)) == name)


def _lower_shuffle(lower: Callable[..., Any], shuffle: Any, *args: Any, **kwargs: Any) -> Any:
    if _is_chosen("disk", shuffle.method, SHUFFLE_METHOD):
        # That method keeps the index even if it is asked not to, and Dask's `meta` says so.
        shuffle = shuffle.substitute_parameters({"method": "tasks", "ignore_index": False})
    return _lower_by_tasks("method", lower, shuffle, *args, **kwargs)


def _lower_by_tasks(parameter: str, lower: Callable[..., Any], expression: Any, *args: Any, **kwargs: Any) -> Any:
    if _is_chosen("p2p", getattr(expression, parameter, None), SHUFFLE_METHOD):
        expression = expression.substitute_parameters({parameter: "tasks"})
    return lower(expression, *args, **kwargs)


def _call_with_tasks(parameter: str, setting: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    call = inspect.signature(function).bind(*args, **kwargs)
    if _is_chosen("p2p", call.arguments.get(parameter), setting):
        call.arguments[parameter] = "tasks"
    return function(*call.args, **call.kwargs)


def _group_bag_by_tasks(
    by_disk: Callable[..., Any], bag: Any, grouper: Any, npartitions: int | None = None, **options: Any
) -> Any:
    """Only the method `disk` takes the number of partitions, and an index in place of a function."""
    from toolz.itertoolz import getter  # type: ignore[import-untyped]

    if not _is_replaced:
        return by_disk(bag, grouper, npartitions, **options)
    key_of = grouper if callable(grouper) else getter(grouper)
    return bag.groupby(key_of, shuffle="tasks").repartition(npartitions or bag.npartitions)
