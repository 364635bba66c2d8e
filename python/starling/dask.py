"""Dask's own collections on a cluster.

Dask hands over an expression, which becomes a graph, and the keys that it wants. Each task of the graph becomes a task
of the cluster, but for those that only name another one.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from starling._client import dask_config, native_hooks
from starling._core.session import has_token
from starling._protocol import call_format, serialization
from starling.errors import VersionMismatch
from starling.future import Future
from starling.local_cluster import LocalCluster

if _problem := dask_config.too_old():
    raise VersionMismatch(_problem)

from dask._expr import FinalizeCompute, HLGExpr, _ExprSequence
from dask._task_spec import GraphNode, convert_legacy_graph
from dask.base import collections_to_expr, is_dask_collection
from dask.core import flatten
from dask.delayed import delayed
from dask.highlevelgraph import HighLevelGraph

from starling._graph.graph import Item, TaskGraph
from starling._graph.graph import layer_of as _name_of
from starling._graph.pickling import Runners
from starling._graph.pipeline import submit_graph
from starling._graph.target import Target

if TYPE_CHECKING:
    from starling.client import Client

_TRAVERSED: Final = (list, set, tuple, dict, Iterator)

Graph = Mapping[Any, GraphNode]
_Lowered = tuple[Graph, Any, Mapping[str, Any]]
"""A graph, the wanted keys in it, and the annotations by name and key."""


def get(client: Client, dsk: Any, keys: Any, optimize_graph: bool = True, sync: bool = True, **options: Any) -> Any:
    """Computes the tasks `keys`, which may be in nested lists. Returns their results in the same form, or without
    `sync` their futures.

    `optimize_graph` is accepted for Dask's sake, and has no effect.
    """
    if isinstance(dsk, native_hooks.Unoptimized):
        return dsk.compute(client, sync, options)
    is_named = _has_named_layer(dsk)
    graph, keys, annotations = _lower(dsk, keys)
    futures = _map(keys, _submit(client, graph, flatten([keys]), annotations, options, not sync, is_named).__getitem__)
    return client.gather(futures, asynchronous=False) if sync else futures


def compute(
    client: Client, collections: Any, optimize_graph: bool = True, traverse: bool = True, **options: Any
) -> Any:
    """A future of the result of each collection, in the form in which these were given. With `traverse`, a list or dict
    of collections counts as one. Other values stay."""
    if not isinstance(collections, (list, tuple, set, frozenset)):
        return compute(client, [collections], optimize_graph, traverse, **options)[0]
    given = [delayed(each) if traverse and isinstance(each, _TRAVERSED) else each for each in collections]

    def lower(expression: Any) -> _Lowered:
        expression = FinalizeCompute(expression).optimize()
        return _lower(expression, list(flatten(expression.__dask_keys__())))

    with native_hooks.rewritten(client, given, options, is_persisted=False) as given:
        for at, futures in _submit_together(client, given, optimize_graph, lower, options).items():
            (given[at],) = futures.values()
    return given


def persist(client: Client, collections: Any, optimize_graph: bool = True, **options: Any) -> Any:
    """Equal collections, whose parts are futures."""
    if not isinstance(collections, (list, tuple, set, frozenset)):
        return persist(client, [collections], optimize_graph, **options)[0]
    given = list(collections)

    def lower(expression: Any) -> _Lowered:
        expression = expression.optimize()
        return convert_legacy_graph(expression.__dask_graph__()), expression.__dask_keys__(), _annotations(expression)

    with native_hooks.rewritten(client, given, options, is_persisted=True) as given:
        for at, futures in _submit_together(client, given, optimize_graph, lower, options).items():
            given[at] = _rebuild(given[at], futures)
    return given


def _rebuild(collection: Any, futures: dict[Any, Future]) -> Any:
    """The collection of these futures. It takes their names if it can, so that a graph may also have the collection
    that had its name before."""
    rebuild, state = collection.__dask_postpersist__()
    names = {_name_of(key): _name_of(future.key) for key, future in futures.items() if future.key != key}
    if names and {"rename", "kwargs"} & inspect.signature(rebuild).parameters.keys():
        return rebuild({future.key: future for future in futures.values()}, *state, rename=names)
    return rebuild(futures, *state)


def follow_futures(collection: Any) -> Any:
    """A persisted collection under the names that its futures have now. Other values stay."""
    graph = collection.__dask_graph__() if is_dask_collection(collection) else {}
    if graph and all(isinstance(future, Future) for future in graph.values()):
        return _rebuild(collection, dict(graph))
    return collection


def _submit_together(
    client: Client, given: list[Any], optimize_graph: bool, lower: Callable[[Any], _Lowered], options: Mapping[str, Any]
) -> dict[int, dict[Any, Future]]:
    """Submits the collections among these values as one graph, so that their common tasks run once. Returns the futures
    of each by their keys, under its place. `lower` gives the keys of each collection of an expression."""
    # Dask sorts the collections of an expression by their optimizers, and does not restore their order.
    kinds: dict[Any, dict[int, Any]] = {}
    for at, collection in enumerate(given):
        if is_dask_collection(collection):
            (expression,) = collections_to_expr([collection], optimize_graph).operands
            optimizer = expression.low_level_optimizer if isinstance(expression, HLGExpr) else None
            kinds.setdefault((isinstance(expression, HLGExpr), optimizer), {})[at] = expression
    graph: dict[Any, GraphNode] = {}
    keys: dict[int, list[Any]] = {}
    annotations: dict[str, dict[Any, Any]] = {}
    for expressions in kinds.values():
        own_graph, own_keys, own_annotations = lower(_ExprSequence(*expressions.values()))
        graph.update(own_graph)
        keys.update({at: list(flatten([each])) for at, each in zip(expressions, own_keys, strict=True)})
        for name, by_key in own_annotations.items():
            annotations.setdefault(name, {}).update(by_key)
    is_named = any(_has_named_layer(it) for expressions in kinds.values() for it in expressions.values())
    wanted = (key for own in keys.values() for key in own)
    futures = _submit(client, graph, wanted, annotations, options, are_kept=True, is_named=is_named)
    return {at: {key: Future(futures[key]._task, client, futures[key].key) for key in own} for at, own in keys.items()}


def _lower(dsk: Any, keys: Any) -> _Lowered:
    """The tasks of what Dask hands over."""
    annotations: Mapping[str, Any] = {}
    if not isinstance(dsk, Mapping):
        dsk, keys = _fuse(dsk, keys)
        annotations = _annotations(dsk)
        dsk = dsk.__dask_graph__()
    return convert_legacy_graph(dsk), keys, annotations


def _fuse(expression: Any, keys: Any) -> tuple[Any, Any]:
    """Joins chains of steps into single tasks, which Dask itself does only for single data frames. The keys change."""
    frames = sys.modules.get("dask.dataframe.dask_expr._expr")
    if frames is None or type(expression) is not _ExprSequence:
        return expression, keys
    try:
        # All at once, or each result would get copies of the steps that it shares with others.
        fused = frames.optimize_blockwise_fusion(expression)
        before, after = (list(flatten(each.__dask_keys__())) for each in (expression, fused))
    except Exception:
        # An expression that cannot be fused is computed as it is.
        return expression, keys
    if len(before) != len(after):
        return expression, keys
    renamed = dict(zip(before, after, strict=True))
    return fused, _map(keys, lambda key: renamed.get(key, key))


def _annotations(expression: Any) -> Mapping[str, Any]:
    found = expression.__dask_annotations__() if hasattr(expression, "__dask_annotations__") else None
    return found or {}


def _map(keys: Any, function: Callable[[Any], Any]) -> Any:
    return [_map(key, function) for key in keys] if isinstance(keys, list) else function(keys)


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


def _has_named_layer(expression: Any) -> bool:
    """True if the program has named a step of a collection. Once steps are fused, their keys no longer show that."""
    if isinstance(expression, HighLevelGraph):
        return not all(map(has_token, expression.layers))
    parts = expression.operands if isinstance(expression, (_ExprSequence, FinalizeCompute, HLGExpr)) else ()
    return any(map(_has_named_layer, parts))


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
