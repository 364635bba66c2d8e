"""Runs Dask's shuffles, joins and rechunks by tasks where a program asks for the method `p2p` or `disk`.

`p2p` is a plugin of Dask's own scheduler, and `disk` loses the rows that other machines have written. Here the tasks of
a shuffle exchange their parts directly. Dask chooses before a client sees the graph, so the functions that choose are
wrapped.
"""

from __future__ import annotations

import functools
import inspect
import sys
import types
import warnings
from collections.abc import Callable, Iterable
from typing import Any, Final

from starling._dask_compat import import_hooks

SHUFFLE_METHOD: Final = "dataframe.shuffle.method"
RECHUNK_METHOD: Final = "array.rechunk.method"

_is_replaced = False


def replace(is_wanted: bool) -> None:
    """Begins or ends the replacement."""
    global _is_replaced
    _is_replaced = is_wanted
    if is_wanted:
        _install()


def warn_of_files(keys: Iterable[Any]) -> None:
    """For a graph whose shuffle by `disk` was made before any client, and so has not been replaced."""
    singles = (key[0] for key in keys if type(key) is tuple and len(key) == 1)
    if "partd" in sys.modules and any(type(name) is str and name.startswith("partd-") for name in singles):
        warnings.warn(
            "this bag was grouped before a client existed, and loses items unless all workers share one temporary "
            "folder: create the client first, or give shuffle='tasks'",
            RuntimeWarning,
            stacklevel=1,
        )


@functools.cache
def _install() -> None:
    frames = "dask.dataframe.dask_expr"
    _wrap(f"{frames}._shuffle", "Shuffle", "_lower", _lower_shuffle)
    _wrap(f"{frames}._merge", "Merge", "_lower", _lower_by_tasks, "shuffle_method")
    _wrap(f"{frames}._collection", "FrameBase", "shuffle", _call_with_tasks, "shuffle_method", SHUFFLE_METHOD)
    _wrap("dask.array.rechunk", None, "rechunk", _call_with_tasks, "method", RECHUNK_METHOD)
    _wrap("dask.bag.core", None, "groupby_disk", _group_bag_by_tasks)


def _wrap(module: str, kind: str | None, function: str, wrapper: Callable[..., Any], *args: str) -> None:
    def hook(imported: types.ModuleType) -> None:
        owner = getattr(imported, kind, None) if kind else imported
        import_hooks.wrap(owner, function, functools.partial(wrapper, *args))

    import_hooks.after_import(module, hook)


def _is_chosen(name: str, method: object, setting: str) -> bool:
    import dask.config

    return _is_replaced and bool((method or dask.config.get(setting, None)) == name)


def _lower_shuffle(lower: Callable[[Any], Any], shuffle: Any) -> Any:
    if _is_chosen("disk", shuffle.method, SHUFFLE_METHOD):
        # That method keeps the index even if it is asked not to, and Dask's `meta` says so.
        shuffle = shuffle.substitute_parameters({"method": "tasks", "ignore_index": False})
    return _lower_by_tasks("method", lower, shuffle)


def _lower_by_tasks(parameter: str, lower: Callable[[Any], Any], expression: Any) -> Any:
    if _is_chosen("p2p", getattr(expression, parameter, None), SHUFFLE_METHOD):
        expression = expression.substitute_parameters({parameter: "tasks"})
    return lower(expression)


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
