"""The patches through which data frames, arrays and bags use exchanges while a client is open.

Each wrapper gets the function that it replaces as its first argument, `original`. `_dask_compat/patches/` says which
function of Dask or xarray belongs to the name of a patch.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
import math
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling._core import open_clients
from starling._core.context_values import setting
from starling._dask_compat import dask_array, import_hooks, patching, releases
from starling._dask_compat.switches import Switch
from starling._dask_hooks import overwrites
from starling._shuffle import p2p

if TYPE_CHECKING:
    from dask.array import Array
    from dask.bag import Bag

    from starling._shuffle.arrays.grid import Chunks
    from starling._shuffle.arrays.groups import GroupSelector

_FRAME_PATCHES: Final = {
    "shuffle_layer": "tasks.shuffle_layer",
    "lower_sort": "divisions.share_divisions",
    "lower_set_partition": "divisions.share_divisions",
    "parquet_task": "stale_files.write_task",
    "parquet_barrier": "stale_files.barrier_layer",
}
"""The wrapper of each patch of dask.dataframe, as `module.function` in `frames/`. It is imported at its first call."""

_indexed_array: Final[contextvars.ContextVar[Array | None]] = contextvars.ContextVar("indexed_array", default=None)
"""The array that is being indexed or shuffled. Dask's function that builds the tasks gets only its name and chunks."""
_group_selector: Final[contextvars.ContextVar[GroupSelector | None]] = contextvars.ContextVar("selector", default=None)
"""Set while xarray selects the next group of a `groupby`."""
_is_single_stage: Final = contextvars.ContextVar("has_one_stage", default=False)
"""True while `_rechunk_in_one_stage` keeps Dask from dividing a rechunk into stages."""


@functools.cache
def install() -> None:
    """Attaches the patches, now or when their packages are imported."""
    patching.attach_all(p2p.WRAPPERS | _WRAPPERS, lambda: open_clients.are_open)
    import_hooks.after_import("dask.dataframe", _attach_to_frames)
    dask_array.replace_p2p_while(lambda: open_clients.are_open)


@functools.cache
def _attach_to_frames(_module: object) -> None:
    if releases.why_unsupported():
        return
    for patch, wrapper in _FRAME_PATCHES.items():
        patching.attach_while(functools.partial(_is_active, patch), patch, f"_shuffle.frames.{wrapper}")


def _is_active(patch: str) -> bool:
    return bool(open_clients.are_open) or (patch in overwrites.STAGING_PATCHES and overwrites.has_staged_write.is_set())


def _rechunk_in_one_stage(original: Callable[..., Array], /, *args: Any, **kwargs: Any) -> Array:
    """Wraps Dask's `rechunk`, which plans the stages and calls `_rechunk_stage` for each."""
    from starling._shuffle.arrays.rechunk import UnevenChunksError

    call = inspect.signature(original).bind(*args, **kwargs)
    if p2p.is_chosen("p2p", call.arguments.get("method"), p2p.RECHUNK_METHOD):
        call.arguments["method"] = "tasks"
    if not patching.find_problem("rechunk_stage") and not Switch.USE_EXCHANGES.is_off():
        # Dask adds stages to keep the number of its tasks for pieces below a threshold. An exchange has no such tasks.
        without_threshold = call.arguments | {"threshold": math.inf}
        with setting(_is_single_stage, True), contextlib.suppress(UnevenChunksError):
            return original(**without_threshold)
    return original(*call.args, **call.kwargs)


def _rechunk_stage(original: Callable[..., Array], array: Array, chunks: Chunks) -> Array:
    from starling._shuffle.arrays.rechunk import UnevenChunksError, rechunk

    try:
        rechunked = rechunk(array, chunks)
        if rechunked is not None:
            return rechunked
    except UnevenChunksError:
        # One stage of Dask's own tasks may have too many pieces, so `_rechunk_in_one_stage` tries again with stages.
        if _is_single_stage.get():
            raise
    return original(array, chunks)


def _index_array(original: Callable[..., Array], array: Array, index: Any) -> Array:
    """Wraps `Array.__getitem__`, which calls `_shuffle_tasks` if the index has a list."""
    selector = _group_selector.get()
    if selector is not None:
        with setting(_group_selector, None):
            group = selector.select(array, index)
            if group is not None:
                return group
    # To add an axis, Dask rewrites the tasks afterwards, which works only for its own.
    adds_axis = isinstance(index, tuple) and any(item is None for item in index)
    with setting(_indexed_array, None if adds_axis else array):
        return original(array, index)


def _shuffle_array(original: Callable[..., Array], /, x: Array, *args: Any, **kwargs: Any) -> Array:
    """Wraps `dask.array.shuffle`, which calls `_shuffle_tasks`. A caller may pass the array by Dask's keyword `x`."""
    with setting(_indexed_array, x):
        return original(x, *args, **kwargs)


def _shuffle_tasks(
    original: Callable[..., Any],
    chunks: Chunks,
    indexer: Sequence[Sequence[int]],
    axis: int,
    in_name: str,
    out_name: str,
    token: str,
) -> Any:
    """Returns the chunks and the tasks of an array that has the positions in `indexer` along one axis."""
    array = _indexed_array.get()
    if array is not None and 0 <= axis < len(chunks) and len(chunks[axis]) > 1:
        from starling._shuffle.arrays import shuffle

        # Dask validates the indexer and chooses the chunks. Given a second axis without blocks, it creates no tasks.
        chosen_chunks, _ = original((chunks[axis], ()), indexer, 0, in_name, out_name, token)
        target_sizes, _ = chosen_chunks
        tasks = shuffle.shuffle_tasks(array, in_name, chunks, axis, indexer, target_sizes, out_name)
        if tasks:
            out_chunks = (*chunks[:axis], target_sizes, *chunks[axis + 1 :])
            return out_chunks, tasks
    return original(chunks, indexer, axis, in_name, out_name, token)


def _iterate_groups(original: Callable[..., Iterator[Any]], groupby: Any) -> Iterator[Any]:
    """Wraps xarray's iteration over the groups of a `GroupBy`, so that `_index_array` knows all of them."""
    from starling._shuffle.arrays.groups import GroupSelector

    groups = original(groupby)
    selector = GroupSelector(groupby)
    while True:
        # The selector must not be set during the `yield`, when the caller's own code runs.
        with setting(_group_selector, selector):
            group = next(groups, None)
        if group is None:
            return
        yield group


def _group_bag_without_disk(
    original: Callable[..., Bag], bag: Bag, grouper: Any, npartitions: int | None = None, *args: Any, **kwargs: Any
) -> Bag:
    from starling._shuffle import bags

    return bags.group_like_disk(bag, grouper, npartitions)


def _group_bag_in_one_stage(original: Callable[..., Bag], /, *args: Any, **kwargs: Any) -> Bag:
    from starling._shuffle import bags

    bag, grouper, hash_key, max_branch = patching.bind_call(original, args, kwargs).args[:4]
    return bags.group_like_tasks(bag, grouper, hash_key, max_branch)


def _keep_exchanges(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Wraps the optimizer of bags. It rebuilds each task as an ordinary one, which a second optimization would fuse."""
    from starling._dask_compat.exchange import restore_exchanges

    graph = original(*args, **kwargs)
    return restore_exchanges(graph) if type(graph) is dict else graph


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
