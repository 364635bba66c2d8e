"""Replaces the `p2p` and `disk` methods of Dask's shuffles, joins and rechunks with the `tasks` method.

`p2p` is a plugin of Dask's own scheduler, and `disk` loses the rows that other machines have written. In Starling,
shuffle tasks exchange their data directly. Dask picks the method before a client sees the graph, so the functions that
pick it are patched.
"""

from __future__ import annotations

import functools
import inspect
import sys
import warnings
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling._dask_compat import patching

if TYPE_CHECKING:
    from starling._graph.graph import TaskGraph
    from starling._graph.target import Target

SHUFFLE_METHOD: Final = "dataframe.shuffle.method"
RECHUNK_METHOD: Final = "array.rechunk.method"
_DISK_SHUFFLES: Final = {
    "partd": ("bag_groupby", "this bag was grouped", "shuffle='tasks'"),
    "zpartd": ("lower_shuffle", "this frame was optimized", "shuffle_method='tasks'"),
}
"""By the key prefix of a disk shuffle: the patch that replaces it, and the subject and advice for the warning."""


def check_disk_shuffles(graph: TaskGraph, target: Target) -> None:
    """Checks for a `disk` shuffle, which is unsafe if workers have different disks. Raises an error if the patch that
    replaces it cannot be applied. Otherwise the graph was built before any client existed, and this warns."""
    if target.is_local or "partd" not in sys.modules:
        return
    singles = (key[0] for key in graph.nodes if type(key) is tuple and len(key) == 1 and type(key[0]) is str)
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


def is_chosen(name: str, method: object, setting: str) -> bool:
    """True if the argument `method`, or else the setting, names this method."""
    import dask.config

    return bool((method or dask.config.get(setting, None)) == name)


def _lower_shuffle(lower: Callable[..., Any], shuffle: Any, *args: Any, **kwargs: Any) -> Any:
    if is_chosen("disk", shuffle.method, SHUFFLE_METHOD):
        # The `disk` method ignores `ignore_index`, and Dask's `meta` reflects that.
        shuffle = shuffle.substitute_parameters({"method": "tasks", "ignore_index": False})
    return _lower_by_tasks("method", lower, shuffle, *args, **kwargs)


def _lower_by_tasks(parameter: str, lower: Callable[..., Any], expression: Any, *args: Any, **kwargs: Any) -> Any:
    if is_chosen("p2p", getattr(expression, parameter, None), SHUFFLE_METHOD):
        expression = expression.substitute_parameters({parameter: "tasks"})
    return lower(expression, *args, **kwargs)


def _shuffle_by_tasks(shuffle: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    call = inspect.signature(shuffle).bind(*args, **kwargs)
    if is_chosen("p2p", call.arguments.get("shuffle_method"), SHUFFLE_METHOD):
        call.arguments["shuffle_method"] = "tasks"
    return shuffle(*call.args, **call.kwargs)


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "lower_shuffle": _lower_shuffle,
    "lower_merge": functools.partial(_lower_by_tasks, "shuffle_method"),
    "frame_shuffle": _shuffle_by_tasks,
}
