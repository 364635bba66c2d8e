"""Dask's own collections on a cluster.

Dask hands over an expression, which becomes a graph, and the keys that it wants. Each task of the graph becomes a task
of the cluster, but for those that only name another one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from dask.base import is_dask_collection
from dask.core import flatten
from dask.delayed import delayed

from starling._core.lazy_exports import lazy_exports
from starling._core.session import has_token
from starling._dask_compat import graphs
from starling._dask_compat.graphs import Graph
from starling._dask_hooks import native_hooks
from starling._diagnostics import versions
from starling._graph.graph import Item, TaskGraph
from starling._graph.graph import layer_of as _name_of
from starling._graph.pickling import Runners
from starling._graph.pipeline import submit_graph
from starling._graph.target import Target
from starling._protocol import call_format, serialization
from starling.errors import ClusterLost, FutureCancelledError
from starling.future import Future
from starling.local_cluster import LocalCluster

if TYPE_CHECKING:
    from starling.client import Client as Client
else:
    __getattr__ = lazy_exports(__name__, "starling.client", "Client", "VersionMismatch")

_TRAVERSED: Final = (list, set, tuple, dict, Iterator)


def get(client: Client, dsk: Any, keys: Any, optimize_graph: bool = True, sync: bool = True, **options: Any) -> Any:
    """Computes the tasks `keys`, which may be in nested lists. Returns their results in the same form, or without
    `sync` their futures.

    `optimize_graph` is accepted for Dask's sake, and has no effect.
    """
    if isinstance(dsk, native_hooks.Unoptimized):
        return dsk.compute(client, sync, options)
    lowered = graphs.lower(dsk, keys)
    futures = graphs.map_keys(lowered.keys, _submit_lowered(client, lowered, options, are_kept=not sync).__getitem__)
    if not sync:
        return futures
    try:
        return client.gather(futures, asynchronous=False)
    except (ClusterLost, FutureCancelledError):
        raise
    except Exception:
        versions.wait_for_first_comparison(client._session)
        raise


def compute(
    client: Client, collections: Any, optimize_graph: bool = True, traverse: bool = True, **options: Any
) -> Any:
    """A future of the result of each collection, in the form in which these were given. With `traverse`, a list or dict
    of collections counts as one. Other values stay."""
    if not isinstance(collections, (list, tuple, set, frozenset)):
        return compute(client, [collections], optimize_graph, traverse, **options)[0]
    given = [delayed(each) if traverse and isinstance(each, _TRAVERSED) else each for each in collections]
    with native_hooks.rewritten(client, given, options, is_persisted=False) as given:
        for position, _, futures in _submit_together(client, given, optimize_graph, options, finalize=True):
            (given[position],) = futures.values()
    return given


def persist(client: Client, collections: Any, optimize_graph: bool = True, **options: Any) -> Any:
    """Equal collections, whose parts are futures."""
    if not isinstance(collections, (list, tuple, set, frozenset)):
        return persist(client, [collections], optimize_graph, **options)[0]
    with native_hooks.rewritten(client, list(collections), options, is_persisted=True) as given:
        for position, collection, futures in _submit_together(client, given, optimize_graph, options, finalize=False):
            given[position] = _rebuild(collection, futures)
    return given


def _rebuild(collection: Any, futures: dict[Any, Future]) -> Any:
    """The collection of these futures. It takes their names if it can, so that a graph may also have the collection
    that had its name before."""
    rebuild, state = collection.__dask_postpersist__()
    names = {_name_of(key): _name_of(future.key) for key, future in futures.items() if future.key != key}
    if names and graphs.accepts_rename(collection):
        return rebuild({future.key: future for future in futures.values()}, *state, rename=names)
    return rebuild(futures, *state)


def follow_futures(collection: Any) -> Any:
    """A persisted collection under the names that its futures have now. Other values stay."""
    graph = collection.__dask_graph__() if is_dask_collection(collection) else {}
    if graph and all(isinstance(future, Future) for future in graph.values()):
        return _rebuild(collection, dict(graph))
    return collection


def _submit_together(
    client: Client, given: list[Any], optimize_graph: bool, options: Mapping[str, Any], finalize: bool
) -> list[tuple[int, Any, dict[Any, Future]]]:
    """Submits the collections among these values as one graph, so that their common tasks run once. Returns for each
    its position, an equal collection, and the futures by their keys: of its result if `finalize`, else of its parts."""
    positions = [position for position, value in enumerate(given) if is_dask_collection(value)]
    lowered, collections = graphs.lower_collections([given[it] for it in positions], optimize_graph, finalize)
    futures = _submit_lowered(client, lowered, options, are_kept=True)
    copies = ({key: Future(futures[key]._task, client, futures[key].key) for key in keys} for keys in lowered.keys)
    return list(zip(positions, collections, copies, strict=True))


def _submit_lowered(
    client: Client, lowered: graphs.Lowered, options: Mapping[str, Any], are_kept: bool
) -> dict[Any, Future]:
    # Once steps are fused, their keys no longer show that the program has named one of them.
    is_named = not all(map(has_token, lowered.layer_names))
    return _submit(client, lowered.graph, flatten([lowered.keys]), lowered.annotations, options, are_kept, is_named)


def _submit(
    client: Client,
    graph: Graph,
    keys: Iterable[Any],
    annotations: Mapping[str, Any],
    options: Mapping[str, Any],
    are_kept: bool,
    is_named: bool,
) -> dict[Any, Future]:
    """Submits what these keys need. Returns their futures. If they `are_kept`, later graphs may have them. If the graph
    `is_named`, any of its keys may stand for other work at other times."""
    client._check_task_timeout(options.get("task_timeout") or annotations.get("task_timeout") or None)
    tasks = TaskGraph(graph, dict.fromkeys(keys), annotations, options, are_kept, is_named)
    return submit_graph(tasks, Target(client, is_local=type(client.cluster) is LocalCluster), _RUNNERS)


def _run(node: Any, values: Mapping[Any, Any]) -> Any:
    """Runs one task of a graph on a worker."""
    return node(values)


def _split(node: Any, items: list[Item], values: Mapping[Any, Any]) -> call_format.Parts:
    """Runs a task of which others take items."""
    result = node(values)
    indices = (item if isinstance(item, int) else tuple(slice(*axis) for axis in item) for item in items)
    return call_format.Parts([result[index] for index in indices])


def _take(values: Mapping[Any, Any]) -> Any:
    """Returns the only value."""
    (value,) = values.values()
    return value


# Pickles name these functions by this module, so they stay here.
_RUNNERS: Final = Runners(*(bytes(serialization.dumps(function)[0]) for function in (_run, _split, _take)))
