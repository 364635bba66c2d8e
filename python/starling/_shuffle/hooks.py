"""The patches through which data frames, arrays and bags use exchanges while a client is open."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
import math
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from starling._core import open_clients
from starling._core.context_values import setting
from starling._dask_compat import dask_array, import_hooks, patching, releases
from starling._shuffle import p2p

if TYPE_CHECKING:
    from starling._shuffle.arrays.groups import GroupSelector

_FRAME_PATCHES: Final = {
    "shuffle_layer": "tasks.shuffle_layer",
    "lower_sort": "divisions.share_divisions",
    "lower_set_partition": "divisions.share_divisions",
    "parquet_task": "stale_files.write_task",
    "parquet_barrier": "stale_files.barrier_layer",
}
"""The wrapper of each patch of dask.dataframe."""

_indexed: Final[contextvars.ContextVar[Any]] = contextvars.ContextVar("indexed_array", default=None)
"""The array that is being indexed or shuffled. Dask's function for the tasks gets only its name and chunks."""
_selector: Final[contextvars.ContextVar[GroupSelector | None]] = contextvars.ContextVar("selector", default=None)
"""Set while xarray selects the next group of a `groupby`."""
_has_one_stage: Final = contextvars.ContextVar("has_one_stage", default=False)
"""True while Dask rechunks without its threshold."""


@functools.cache
def install() -> None:
    """Wraps the functions, now or when their packages are imported."""
    patching.attach_all(p2p.WRAPPERS | _WRAPPERS, lambda: open_clients.are_open)
    import_hooks.after_import("dask.dataframe", _attach_to_frames)
    dask_array.replace_p2p_while(lambda: open_clients.are_open)


@functools.cache
def _attach_to_frames(_: object) -> None:
    if releases.why_unsupported():
        return
    for key, wrapper in _FRAME_PATCHES.items():
        patching.attach_while(lambda: open_clients.are_open, key, f"_shuffle.frames.{wrapper}")


def _rechunk_in_one_stage(rechunk: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    from starling._shuffle.arrays.rechunk import UnevenChunksError

    call = inspect.signature(rechunk).bind(*args, **kwargs)
    if p2p.is_chosen("p2p", call.arguments.get("method"), p2p.RECHUNK_METHOD):
        call.arguments["method"] = "tasks"
    if not patching.find_problem("rechunk_stage"):
        # Dask adds stages to limit the number of tasks for pieces. An exchange has no such tasks.
        unlimited = call.arguments | {"threshold": math.inf}
        with setting(_has_one_stage, True), contextlib.suppress(UnevenChunksError):
            return rechunk(**unlimited)
    return rechunk(*call.args, **call.kwargs)


def _rechunk_stage(by_dask: Callable[..., Any], array: Any, chunks: Any) -> Any:
    from starling._shuffle.arrays.rechunk import UnevenChunksError, rechunk

    try:
        if (result := rechunk(array, chunks)) is not None:
            return result
    except UnevenChunksError:
        # One stage of Dask's own tasks may have too many pieces, so `_rechunk_in_one_stage` tries again with stages.
        if _has_one_stage.get():
            raise
    return by_dask(array, chunks)


def _index_array(getitem: Callable[..., Any], array: Any, index: Any) -> Any:
    if (selector := _selector.get()) is not None:
        with setting(_selector, None):
            if (group := selector.select(array, index)) is not None:
                return group
    # To add an axis, Dask rewrites the tasks, which must then be its own.
    adds_axis = isinstance(index, tuple) and any(item is None for item in index)
    with setting(_indexed, None if adds_axis else array):
        return getitem(array, index)


def _shuffle_array(shuffle: Callable[..., Any], /, x: Any, *args: Any, **kwargs: Any) -> Any:
    with setting(_indexed, x):
        return shuffle(x, *args, **kwargs)


def _shuffle_tasks(
    by_dask: Callable[..., Any], chunks: Any, indexer: Any, axis: int, in_name: str, out_name: str, token: str
) -> Any:
    if (array := _indexed.get()) is not None and 0 <= axis < len(chunks) and len(chunks[axis]) > 1:
        from starling._shuffle.arrays import shuffle

        # Dask validates the indexer and chooses the chunks. With an axis that has no blocks, it creates no tasks.
        (sizes, _), _ = by_dask((chunks[axis], ()), indexer, 0, in_name, out_name, token)
        if tasks := shuffle.shuffle_tasks(array, in_name, chunks, axis, indexer, sizes, out_name):
            return (*chunks[:axis], sizes, *chunks[axis + 1 :]), tasks
    return by_dask(chunks, indexer, axis, in_name, out_name, token)


def _iterate_groups(iterate: Callable[..., Iterator[Any]], groupby: Any) -> Iterator[Any]:
    from starling._shuffle.arrays.groups import GroupSelector

    groups, selector = iterate(groupby), GroupSelector(groupby)
    while True:
        with setting(_selector, selector):
            group = next(groups, None)
        if group is None:
            return
        yield group


def _group_bag_without_disk(
    by_disk: Callable[..., Any], bag: Any, grouper: Any, npartitions: int | None = None, *args: Any, **kwargs: Any
) -> Any:
    from starling._shuffle import bags

    return bags.group_like_disk(bag, grouper, npartitions)


def _group_bag_in_one_stage(by_dask: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    from starling._shuffle import bags

    return bags.group_like_tasks(*patching.bind_call(by_dask, args, kwargs).args[:4])


def _keep_exchanges(optimize: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Dask rebuilds each task as an ordinary one, which a second optimization would fuse."""
    from starling._dask_compat.exchange import restore_exchanges

    return restore_exchanges(graph) if type(graph := optimize(*args, **kwargs)) is dict else graph


_WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "rechunk": _rechunk_in_one_stage,
    "rechunk_stage": _rechunk_stage,
    "array_getitem": _index_array,
    "array_shuffle": _shuffle_array,
    "shuffle_tasks": _shuffle_tasks,
    "xarray_groups": _iterate_groups,
    "xarray_variable_groups": _iterate_groups,
    "bag_groupby": _group_bag_without_disk,
    "bag_groupby_tasks": _group_bag_in_one_stage,
    "optimize_bag": _keep_exchanges,
}
"""The wrapper of each patch of arrays, bags and xarray."""
