"""Computes Dask collections on a cluster.

Dask passes an expression, which is lowered to a task graph, and the keys to compute. That graph goes through the passes
of `_passes.py`, and is submitted.
"""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from dask.base import is_dask_collection
from dask.core import flatten
from dask.delayed import delayed
from dask.optimization import cull

from starling import _passes
from starling._computations.entry_points import note_inputs, set_results, starts_computation
from starling._core import source_changes
from starling._core.garbage_collection import paused_gc
from starling._core.keys import has_token
from starling._core.scopes import Scope
from starling._core.task import Task
from starling._dask_compat import graphs
from starling._dask_compat.array_layers import find_arrays, merge_layers
from starling._dask_hooks.memory_stores import refuse_postponed_writes
from starling._diagnostics import versions
from starling._frames import hooks as frame_hooks
from starling._graph import large_results, repetition
from starling._graph.deferred_tasks import can_defer
from starling._graph.graph import Item, TaskGraph
from starling._graph.graph import layer_of as _name_of
from starling._graph.options import with_annotations
from starling._graph.pickling import Runners
from starling._graph.pipeline import PassSettings, submit_graph
from starling._graph.planning_notice import PlanningNotice
from starling._graph.target import TargetCluster
from starling._graph.writes import writing_keys
from starling._protocol import call_format, serialization
from starling._shuffle.stages import Staging, submit_in_stages
from starling.errors import ClusterLost, FutureCancelledError, StarlingError
from starling.future import Future, futures_of
from starling.local_cluster import LocalCluster

if TYPE_CHECKING:
    from starling.client import Client

_TRAVERSED: Final = (list, set, tuple, dict, Iterator)


def get(client: Client, dsk: Any, keys: Any, optimize_graph: bool = True, sync: bool = True, **options: Any) -> Any:
    """Computes `keys`, which may be in nested lists. Returns their results in the same structure, or futures if not
    `sync`.

    `optimize_graph` is accepted for compatibility with Dask, and ignored.
    """
    frame_hooks.note_files(dsk)
    with Scope(client._session, is_blocking=sync):
        if isinstance(dsk, frame_hooks.Unoptimized):
            return dsk.compute(client, sync, options)
        for _ in range(source_changes.RESTARTS_MAX):
            journal = client._journal()
            try:
                return _get(client, dsk, keys, sync, options)
            except StarlingError as error:
                is_repaired = journal.drop_unreadable(error) and _can_restart(client, dsk, keys)
                if not is_repaired and not source_changes.is_source_change(error):
                    raise
                failure = str(error)
            if not is_repaired:
                if not _can_restart(client, dsk, keys):
                    raise StarlingError(failure)
                warnings.warn(source_changes.restart_warning(failure), RuntimeWarning, stacklevel=2)
            client._session.finishing.wait_for_own()
        return _get(client, dsk, keys, sync, options)


def _can_restart(client: Client, dsk: Any, keys: Any) -> bool:
    return repetition.can_restart(graphs.lower(dsk, keys), client._session)


def _get(client: Client, dsk: Any, keys: Any, sync: bool, options: Mapping[str, Any]) -> Any:
    notice = PlanningNotice(find_arrays(dsk))
    settings = _read_settings(client)
    with paused_gc(), notice.watch():
        lowered = _passes.lower(dsk, keys, settings, _lowers_for_retries(client, options))
    lowered = lowered._replace(keys=[lowered.keys, repetition.appending_keys(lowered.graph)])
    staging = Staging.BLOCKING if sync else Staging.NONE
    futures = None
    try:
        with Scope(client._session):
            if sync and (large := _find_large_results(client, lowered, notice, is_blocking=True)):
                return _get_large_results(client, lowered, large, options, notice, settings)[0]
            by_key = _submit_lowered(client, lowered, options, not sync, staging, notice, settings)
            futures = graphs.map_keys(lowered.keys, by_key.__getitem__)
            if sync:
                return client.gather(futures, asynchronous=False)[0]
            set_results(client._session, [future._task for future in futures_of(futures[0])])
            return futures[0]
    except (ClusterLost, FutureCancelledError):
        raise
    except Exception as error:
        # The import fails if the program has run out of file descriptors, which must not replace its error.
        with contextlib.suppress(ImportError, OSError):
            from starling._graph import error_notes

            error_notes.record_failure(client._session, error, dsk, lowered)
        if futures:
            versions.wait_for_first_comparison(client._session)
        raise


@starts_computation("compute")
def compute(
    client: Client, collections: Any, optimize_graph: bool = True, traverse: bool = True, **options: Any
) -> Any:
    """Returns a future for each collection's result. With `traverse`, a nested list or dict of collections counts as
    one collection. Other values are returned unchanged."""
    if not isinstance(collections, (list, tuple, set, frozenset)):
        return compute(client, [collections], optimize_graph, traverse, **options)[0]
    values = [delayed(each) if traverse and isinstance(each, _TRAVERSED) else each for each in collections]
    with Scope(client._session), frame_hooks.rewritten(client, values, options, is_persisted=False) as values:
        for position, _, futures in _submit_together(client, values, optimize_graph, options, finalize=True):
            (values[position],) = futures.values()
    return values


@starts_computation("persist")
def persist(client: Client, collections: Any, optimize_graph: bool = True, **options: Any) -> Any:
    """Returns equivalent collections whose partitions are futures."""
    if not isinstance(collections, (list, tuple, set, frozenset)):
        return persist(client, [collections], optimize_graph, **options)[0]
    with Scope(client._session), frame_hooks.rewritten(client, list(collections), options, is_persisted=True) as values:
        for position, collection, futures in _submit_together(client, values, optimize_graph, options, finalize=False):
            values[position] = frame_hooks.with_partition_count(_rebuild(collection, futures), len(futures))
    return values


def submit_unlisted(client: Client, expression: Any) -> list[list[Task]]:
    """See `Client._submit_unlisted`."""
    settings = _read_settings(client)
    lowered = _passes.lower(expression, expression.__dask_keys__(), settings)
    futures = _submit_lowered(
        client, lowered, {}, keeps_futures=False, staging=Staging.NONE, notice=PlanningNotice({}), settings=settings
    )
    return [[futures[key]._task for key in flatten([keys])] for keys in lowered.keys]


def _rebuild(collection: Any, futures: dict[Any, Future]) -> Any:
    """Rebuilds a collection from futures. It adopts their keys if it can, so that it can share a graph with an earlier
    collection of the same name."""
    rebuild, state = collection.__dask_postpersist__()
    names = {_name_of(key): _name_of(future.key) for key, future in futures.items() if future.key != key}
    if names and graphs.accepts_rename(collection):
        return rebuild({future.key: future for future in futures.values()}, *state, rename=names)
    return rebuild(futures, *state)


def follow_futures(collection: Any) -> Any:
    """Renames a persisted collection to match the current keys of its futures. Other values are returned unchanged."""
    graph = collection.__dask_graph__() if is_dask_collection(collection) else {}
    if graph and all(isinstance(future, Future) for future in graph.values()):
        return _rebuild(collection, dict(graph))
    return collection


def normalize(client: Client, collection: Any) -> Any:
    """Returns an equivalent collection that has the client's futures in place of the tasks that they stand for."""
    # An expression gets its keys only when it is optimized.
    graph = {} if hasattr(type(collection), "expr") else dict(collection.__dask_graph__())
    found = {key: task for key, task in client._session.find_all(graph).items() if has_token(key) and not task.is_named}
    if not (tasks := client._session.usable(found)):
        return collection
    needed, _ = cull(graph | dict.fromkeys(tasks), list(flatten(collection.__dask_keys__())))
    rebuild, state = collection.__dask_postpersist__()
    return rebuild(needed | {key: Future(tasks[key], client, key) for key in needed.keys() & tasks.keys()}, *state)


def _submit_together(
    client: Client, values: list[Any], optimize_graph: bool, options: Mapping[str, Any], finalize: bool
) -> list[tuple[int, Any, dict[Any, Future]]]:
    """Submits the collections among `values` as one graph, so that shared tasks run once.

    Returns `(position, equivalent collection, futures by key)` for each. The futures are for its final result if
    `finalize`, and otherwise for its partitions.
    """
    from starling._graph import error_notes

    positions = [position for position, value in enumerate(values) if is_dask_collection(value)]
    layers = merge_layers(values[position] for position in positions)
    notice = PlanningNotice(find_arrays(layers))
    settings = _read_settings(client)
    with paused_gc(), notice.watch():
        chosen = [values[position] for position in positions]
        has_retries = _lowers_for_retries(client, options)
        lowered, collections = _passes.lower_collections(chosen, optimize_graph, finalize, settings, has_retries)
    futures = _submit_for_futures(client, lowered, options, notice, settings, may_join=finalize)
    tasks = [future._task for future in futures.values()]
    set_results(client._session, tasks)
    with paused_gc():
        error_notes.keep_outline(client._session, tasks, layers, lowered)
    copies = ({key: Future(futures[key]._task, client, futures[key].key) for key in keys} for keys in lowered.keys)
    return list(zip(positions, collections, copies, strict=True))


def _submit_for_futures(
    client: Client,
    lowered: graphs.Lowered,
    options: Mapping[str, Any],
    notice: PlanningNotice,
    settings: PassSettings,
    may_join: bool,
) -> dict[Any, Future]:
    """If it `may_join` partitions, the last task of a large result follows once their size is known."""
    # `actors` may be a collection, which has no truth value.
    is_guarded = may_join and options.get("actors") is None and can_defer(client)
    large = _find_large_results(client, lowered, notice, is_blocking=False) if is_guarded else {}
    first_stage = lowered._replace(keys=large_results.partition_keys(lowered.keys, large)) if large else lowered
    futures = _submit_lowered(client, first_stage, options, True, Staging.DEFERRED, notice, settings)
    if not large:
        return futures
    target = _target_of(client)
    submit_join = _join_submitter(target, lowered.annotations, options, settings)
    for key, result in large.items():
        futures[key] = large_results.join_later(futures, key, result, target, submit_join)
    return {key: futures[key] for key in flatten([lowered.keys])}


def _find_large_results(
    client: Client, lowered: graphs.Lowered, notice: PlanningNotice, is_blocking: bool
) -> dict[Any, large_results.LargeResult]:
    # A journal saves the results of the wanted keys, so those change only for an array that is known to be large.
    may_assume_sizes = client._journal().allows_lowering_by_options
    found = large_results.find_large_results(lowered, notice.arrays, _target_of(client), may_assume_sizes)
    return found and large_results.without_held(found, client._session, is_blocking)


def _get_large_results(
    client: Client,
    lowered: graphs.Lowered,
    results: Mapping[Any, large_results.LargeResult],
    options: Mapping[str, Any],
    notice: PlanningNotice,
    settings: PassSettings,
) -> Any:
    """Computes the partitions of these results with the other keys, and then joins them where they fit."""
    target = _target_of(client)
    submit_join = _join_submitter(target, lowered.annotations, options, settings)
    first_stage = lowered._replace(keys=large_results.partition_keys(lowered.keys, results))
    futures = _submit_lowered(client, first_stage, options, False, Staging.BLOCKING, notice, settings)
    for result in results.values():
        result.held.clear()
    try:
        values = large_results.join_large_results(futures, results, target, submit_join)
        others = {key: futures[key] for key in flatten([lowered.keys]) if key not in values}
        values |= client.gather(others, asynchronous=False)
    finally:
        # The traceback of an error must not keep the partitions that this computation shares with a future.
        futures.clear()
    return graphs.map_keys(lowered.keys, values.__getitem__)


def _join_submitter(
    target: TargetCluster, annotations: Mapping[str, Any], options: Mapping[str, Any], settings: PassSettings
) -> large_results.SubmitJoin:
    options = with_annotations(options)

    def submit_join(key: Any, node: graphs.Task, inputs: dict[Any, Task]) -> Future:
        graph = TaskGraph({key: node}, [key], annotations, options, earlier=inputs)
        return submit_graph(graph, target, _RUNNERS, _passes.GRAPH_PASSES, settings)[key]

    return submit_join


def _target_of(client: Client) -> TargetCluster:
    return TargetCluster(client, is_local=type(client.cluster) is LocalCluster)


def _read_settings(client: Client) -> PassSettings:
    return _passes.read_settings(has_journal=not client._journal().allows_lowering_by_options)


def _lowers_for_retries(client: Client, options: Mapping[str, Any]) -> bool:
    """A run that adds `retries` must still find the results that a journal has from earlier runs."""
    return bool(with_annotations(options).get("retries")) and client._journal().allows_lowering_by_options


def _submit_lowered(
    client: Client,
    lowered: graphs.Lowered,
    options: Mapping[str, Any],
    keeps_futures: bool,
    staging: Staging,
    notice: PlanningNotice,
    settings: PassSettings,
) -> dict[Any, Future]:
    """Submits the tasks that the keys need, and returns their futures. For `keeps_futures`, see :class:`TaskGraph`."""
    options, wanted = with_annotations(options), dict.fromkeys(flatten([lowered.keys]))
    refuse_postponed_writes(lowered.graph)
    if client._session.program_watch is not None:
        client._session.program_watch.check()
    if keeps_futures and not client._session.has_futures_of_writes:
        client._session.has_futures_of_writes = bool(writing_keys(lowered.graph))
    client._check_task_timeout(options.get("task_timeout") or lowered.annotations.get("task_timeout") or None)
    # After fusion, the keys no longer show whether the user named a layer.
    has_named_layer = not all(map(has_token, lowered.layer_names))
    tasks = TaskGraph(lowered.graph, wanted, lowered.annotations, options, keeps_futures, has_named_layer)
    tasks.block_bytes = lowered.block_bytes
    tasks.arrays = notice.arrays
    tasks.has_separate_outcomes = staging is not Staging.BLOCKING
    target = _target_of(client)
    with paused_gc(), notice.watch(len(tasks.nodes)):
        client._journal().plan_graph(tasks, target)

    def submit(stage: TaskGraph) -> dict[Any, Future]:
        with notice.watch(len(stage.nodes)):
            futures = submit_graph(stage, target, _RUNNERS, _passes.GRAPH_PASSES, settings)
        if stage.existing:
            note_inputs(stage.existing.values())
        if any(task.origins for task in stage.existing.values()):
            from starling._graph import error_notes

            results = [future._task for future in futures.values()]
            error_notes.inherit_outlines(client._session, results, stage.existing.values())
        # The next stage or a query takes these tasks over, so they are out of reach if the computation fails.
        if (stage is not tasks or staging is Staging.NONE) and client._session.scopes.is_blocking():
            client._session.finishing.mark([it._task for it in futures.values() if it._task.owner is not None])
        return futures

    futures = submit_in_stages(tasks, target, submit, lowered.expression, staging)
    tasks.saver.label_futures(futures)
    return futures


def _run(node: Any, values: Mapping[Any, Any]) -> Any:
    """Runs one task of a graph on a worker."""
    return node(values)


def _split(node: Any, items: Iterable[Item], values: Mapping[Any, Any]) -> call_format.Parts:
    """Runs a task, and splits its result into the items that its dependents select."""
    result = node(values)
    indices = (item if isinstance(item, int) else tuple(slice(*axis) for axis in item) for item in items)
    return call_format.Parts([result[index] for index in indices])


def _take(values: Mapping[Any, Any]) -> Any:
    """Returns the only value."""
    (value,) = values.values()
    return value


# Pickles name these functions by this module, so they stay here.
_RUNNERS: Final = Runners(*(bytes(serialization.dumps(function)[0]) for function in (_run, _split, _take)))
