"""Replaces the `p2p` and `disk` methods of Dask's shuffles, joins and rechunks with the `tasks` method.

`p2p` is a plugin of Dask's own scheduler, and `disk` loses the rows that other machines have written. In Starling,
shuffle tasks exchange their data directly. Dask picks the method before a client sees the graph, so the functions that
pick it are patched.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._dask_compat import patching
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling._graph.graph import TaskGraph
    from starling._graph.target import TargetCluster

SHUFFLE_METHOD: Final = "dataframe.shuffle.method"
RECHUNK_METHOD: Final = "array.rechunk.method"


class _DiskShuffle(NamedTuple):
    """One of Dask's shuffles by the `disk` method."""

    patch: str
    """The name of the patch that replaces it."""
    event: str
    """When Dask chose the method, in the words of the error."""
    safe_option: str
    """The argument with which the user can avoid it."""


_DISK_SHUFFLES: Final = {
    "partd": _DiskShuffle("bag_groupby", "this bag was grouped", "shuffle='tasks'"),
    "zpartd": _DiskShuffle("lower_shuffle", "this frame was optimized", "shuffle_method='tasks'"),
}
"""By the key prefix of the task that creates the shuffle's `partd` store. Its key is a tuple of one string."""


def check_disk_shuffles(graph: TaskGraph, target: TargetCluster) -> None:
    """Refuses a `disk` shuffle unless all workers are those of a local cluster, since others may have their own disks.

    A graph has one if it was built before any client existed, or if the patch that replaces it cannot be applied.
    """
    if "partd" not in sys.modules:
        return
    prefixes = set()
    for key in graph.nodes:
        if type(key) is tuple and len(key) == 1 and type(key[0]) is str:
            prefixes.add(key[0].partition("-")[0])
    for prefix in _DISK_SHUFFLES.keys() & prefixes:
        cluster: Any = target.client.cluster
        if target.is_local and not cluster._may_have_other_workers():
            return
        shuffle = _DISK_SHUFFLES[prefix]
        danger = "the shuffle method `disk` would lose the data that other machines write"
        patching.refuse_without((shuffle.patch,), danger, f"pass {shuffle.safe_option}")
        raise StarlingError(
            f"{shuffle.event} before a client existed, so {danger}: create the client first, or pass "
            f"{shuffle.safe_option}"
        )


def is_chosen(method: str, argument: object, config_key: str) -> bool:
    """True if the user's `argument` names this method. Without an argument, Dask's configuration decides."""
    import dask.config

    chosen = argument or dask.config.get(config_key, None)
    return bool(chosen == method)


def _lower_shuffle(original: Callable[..., Any], shuffle: Any, *args: Any, **kwargs: Any) -> Any:
    if is_chosen("disk", shuffle.method, SHUFFLE_METHOD):
        # The `disk` method ignores `ignore_index`, and Dask's `meta` reflects that.
        shuffle = shuffle.substitute_parameters({"method": "tasks", "ignore_index": False})
    return _lower_without_p2p("method", original, shuffle, *args, **kwargs)


def _lower_without_p2p(parameter: str, original: Callable[..., Any], expression: Any, *args: Any, **kwargs: Any) -> Any:
    """Lowers an expression whose shuffle method is in this parameter."""
    if is_chosen("p2p", getattr(expression, parameter, None), SHUFFLE_METHOD):
        expression = expression.substitute_parameters({parameter: "tasks"})
    return original(expression, *args, **kwargs)


def _shuffle_without_p2p(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    call = inspect.signature(original).bind(*args, **kwargs)
    if is_chosen("p2p", call.arguments.get("shuffle_method"), SHUFFLE_METHOD):
        call.arguments["shuffle_method"] = "tasks"
    return original(*call.args, **call.kwargs)


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "lower_shuffle": _lower_shuffle,
    "lower_merge": functools.partial(_lower_without_p2p, "shuffle_method"),
    "frame_shuffle": _shuffle_without_p2p,
}
"""The wrapper of each patch, which `hooks` attaches."""
