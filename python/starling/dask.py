"""Dask's own collections on a cluster.

Dask hands over an expression, which becomes a graph, and the keys that it wants. Each task of the graph becomes a task
of the cluster, but for those that only name another one.
"""

from __future__ import annotations

import functools
import operator
import sys
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from dask import config
from dask.base import is_dask_collection
from dask.core import flatten
from dask.delayed import delayed
from dask.utils import key_split

from starling import _os
from starling._client import graph_fusion, graph_order
from starling._client.session import Question, Session, Task, has_token, with_suffix
from starling._client.task_options import _options, _timeout_ms
from starling._dask_compat import graphs
from starling._dask_compat.graphs import Alias, DataNode, Graph, GraphNode, TaskRef, cull
from starling._dask_compat.graphs import Task as DaskTask
from starling._dask_hooks import native_hooks, p2p
from starling._protocol import call_format, serialization
from starling._protocol.fused_steps import FusedSteps
from starling.actor import submit_actor
from starling.client import Client
from starling.future import Future
from starling.local_cluster import LocalCluster

_SMALL_MAX: Final = 16 * 1024
"""A value of a graph with at most this size goes into the tasks that take it."""
_OPTIONS: Final = ("workers", "resources", "retries", "priority", "allow_other_workers", "task_timeout")
_THREADS_ASSUMED: Final = 256
"""The number of threads that a cluster of several machines may reach during a computation, unless it has more."""

_TRAVERSED: Final = (list, set, tuple, dict, Iterator)

_Item = int | tuple[tuple[int, int], ...]
"""A piece of an output: its number, or for a block of an array its begin and end on each axis."""


def get(client: Client, dsk: Any, keys: Any, optimize_graph: bool = True, sync: bool = True, **options: Any) -> Any:
    """Computes the tasks `keys`, which may be in nested lists. Returns their results in the same form, or without
    `sync` their futures.

    `optimize_graph` is accepted for Dask's sake, and has no effect.
    """
    if isinstance(dsk, native_hooks.Unoptimized):
        return dsk.compute(client, sync, options)
    lowered = graphs.lower(dsk, keys)
    futures = graphs.map_keys(lowered.keys, _submit_lowered(client, lowered, options, are_kept=not sync).__getitem__)
    return client.gather(futures, asynchronous=False) if sync else futures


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
    session, wanted = client._session, dict.fromkeys(keys).keys()
    # What the program has a future of is not computed again.
    found = session.find_all(graph)
    named = (set(graph) if is_named else _named_by_hand(session, graph)) if found or are_kept else set()
    done = session.usable({key: task for key, task in found.items() if key not in named})
    culled = cull({key: node for key, node in graph.items() if key not in done}, wanted - done.keys())
    if type(client.cluster) is not LocalCluster:
        p2p.warn_of_files(culled)
    options_of = _options_of(annotations, options)
    client._check_task_timeout(options.get("task_timeout") or annotations.get("task_timeout") or None)
    run, split, take = (call_format.PickledFunction("dask", pickled, True) for pickled in (_RUN, _SPLIT, _TAKE))
    # The client has to hear only of the end of these.
    told = {_end(culled, key) for key in wanted}
    splits = _splits(culled, told)
    actors = _actor_keys(options.get("actors"), graph, told)
    values: dict[Any, Any] = dict(done)
    data: list[Any] = []

    def send(key: Any, function: call_format.PickledFunction, *args: Any, taken: Mapping[Any, Any]) -> Task:
        """Submits a call whose last argument is the values that it takes, by their keys."""
        parts = [value for value in taken.values() if isinstance(value, _Part)]
        if len({(part.number, part.of) for part in parts}) > 1:
            # A task takes the same part of all its inputs. Here others fetch them.
            for name, value in taken.items():
                if isinstance(value, _Part):
                    values[name] = send(name, take, taken={name: value})
            return send(key, function, *args, taken={name: values[name] for name in taken})
        split = dict.fromkeys(part.task for part in parts)
        arguments = {name: _argument(value) for name, value in taken.items()}
        call = call_format.pickle_call(function, (*args, arguments), {}, split)
        options = options_of(key, [parts[0].number, parts[0].of, len(split)] if parts else None)
        return session.submit(key, call, options, key not in told, is_listed=False)

    def send_node(key: Any, node: Any, names: Iterable[Any]) -> Task:
        taken = {name: values[name if name in values else _end(culled, name)] for name in names}
        if key in splits:
            return send(key, split, node, list(splits[key]), taken=taken)
        return send(key, run, node, taken=taken)

    def send_group(steps: list[Any]) -> None:
        sources = ({name: _end(culled, name) for name in culled[step].dependencies} for step in steps)
        if fused := FusedSteps.of(zip(steps, map(culled.get, steps), sources, strict=True)):
            values[steps[-1]] = send_node(steps[-1], fused, culled[steps[0]].dependencies)
        else:
            for step in steps:
                values[step] = send_node(step, culled[step], culled[step].dependencies)

    try:
        order = graph_order.in_order(session, wanted, functools.partial(_inputs_of, culled))
        # These options hold for each task by itself, and plugins are told of each key.
        may_fuse = not (options.get("retries") or options.get("task_timeout") or session.keys.are_sent)
        apart = actors.union(*(annotations.get(name) or () for name in _OPTIONS))
        groups = _find_groups(client, culled, order, told, splits, apart) if may_fuse else {}
        inner = {step for steps in groups.values() for step in steps[:-1]}
        for key in order:
            if key in done or (inner and _end(culled, key) in inner):
                continue
            node = culled.get(key)
            if key in groups:
                send_group(groups[key])
            elif node is None:
                task = session.find(key)
                if task is None:
                    raise KeyError(f"the graph has no task {key!r}, and no future has this key")
                values[key] = task
            elif key in actors:
                taken = {name: _argument(values[name]) for name in node.dependencies}
                values[key] = submit_actor(client, node, (taken,), {}, options_of(key, None))._task
            elif isinstance(node, Alias):
                values[key] = values[node.target]
            elif isinstance(node, DataNode) and key not in told:
                values[key] = _data(client, node)
                data.append(values[key])
            elif (item := _item_of(node)) is not None and (source := _end(culled, item[0])) in splits:
                numbers = splits[source]
                part = _Part(values[source], numbers[item[1]], len(numbers))
                values[key] = send(key, take, taken={key: part}) if key in told else part
            else:
                values[key] = send_node(key, node, node.dependencies)
        if scattered := [value for value in data if isinstance(value, Task)]:
            # They stay until the end, since outputs may be lost, and the client may not be able to send them again.
            for key in wanted - done.keys():
                values[key].when_done(functools.partial(_keep, scattered))
        tasks = {key: values[key] for key in wanted}
        listed = _list(session, tasks, named) if are_kept else {}
        return {key: Future(task, client, listed.get(key, key)) for key, task in tasks.items()}
    finally:
        # `send` refers to itself and to these. The cluster would keep all outputs until the garbage collector runs.
        values.clear()


def _find_groups(
    client: Client, graph: Graph, order: list[Any], told: set[Any], splits: Collection[Any], apart: set[Any]
) -> dict[Any, list[Any]]:
    """The blocks and partitions that are computed by one task. Delayed calls, whose keys are strings, stay tasks."""
    if config.get("optimization.fuse.active", None) is False:
        return {}
    blocks = {key for key, node in graph.items() if type(key) is tuple and key and isinstance(node, DaskTask)}
    if not blocks:
        return {}
    tasks = (key for key in order if key in graph and not isinstance(graph[key], Alias))
    inputs = {key: {_end(graph, name) for name in graph[key].dependencies} for key in tasks}
    parts = {key for key, sources in inputs.items() if len(sources) == 1 and next(iter(sources)) in splits}
    fusible = blocks - parts - {_end(graph, key) for key in apart}

    @functools.cache
    def count_threads() -> int:
        present: int = sum(worker["nthreads"] for worker in Question(client._session, "workers", {}).answer(flags=None))
        return max(present, _os.cpu_count() if type(client.cluster) is LocalCluster else _THREADS_ASSUMED)

    return graph_fusion.find_groups(inputs, fusible, told, count_threads)


def _actor_keys(actors: Any, graph: Graph, wanted: set[Any]) -> set[Any]:
    """The keys that the option `actors` names: by `True` the wanted ones, or else keys and collections."""
    if actors is None or isinstance(actors, bool):
        return wanted if actors else set()
    given = actors if isinstance(actors, (list, tuple, set)) else [actors]
    keys = set(flatten([each.__dask_keys__() if is_dask_collection(each) else each for each in given]))
    if missing := keys - graph.keys():
        raise KeyError(f"the graph has no task {missing.pop()!r} for an actor: give optimize_graph=False")
    return {_end(graph, key) for key in keys}


def _inputs_of(graph: Graph, key: Any) -> Collection[Any]:
    return () if (node := graph.get(key)) is None else node.dependencies


def _named_by_hand(session: Session, graph: Graph) -> set[Any]:
    """The keys that may stand for other work at other times: those without a token, and those whose token Dask has
    made from such a key."""
    inputs = {name for node in graph.values() for name in node.dependencies}
    keys = graph.keys() | inputs
    plain = {name for name in set(map(_name_of, keys)) if not has_token(name)}
    named = {key for key in keys if _name_of(key) in plain and not has_token(key)} if plain else set()
    named.update(key for key, task in session.find_all(keys).items() if task.is_named)
    users: dict[Any, list[Any]] = {}
    for key, node in graph.items() if named else ():
        for name in node.dependencies:
            users.setdefault(name, []).append(key)
    stack = list(named)
    while stack:
        new = [user for user in users.get(stack.pop(), ()) if user not in named]
        named.update(new)
        stack += new
    return named


def _name_of(key: Any) -> Any:
    """What a key shares with the other keys of its collection."""
    return _name_of(key[0]) if type(key) is tuple and key else key


def _list(session: Session, tasks: Mapping[Any, Task], named: set[Any]) -> dict[Any, Any]:
    """Lets later graphs find the tasks. Returns new keys for those whose names belong to earlier futures."""
    taken = {_name_of(key) for key, task in tasks.items() if key in named and session.is_taken(key, task)}
    suffix = uuid.uuid4().hex if taken else ""
    listed = {key: with_suffix(key, suffix) for key in tasks if _name_of(key) in taken}
    for key, task in tasks.items():
        task.is_named |= key in named
        session.name(listed.get(key, key), task)
    return listed


def _keep(tasks: list[Task]) -> None:
    """A callback that keeps its tasks until it is called."""


def _end(graph: Graph, key: Any) -> Any:
    """The key behind a chain of names for the same task."""
    while isinstance(node := graph.get(key), Alias) and node.target != key:
        key = node.target
    return key


def _item_of(node: GraphNode) -> tuple[Any, _Item] | None:
    """The key and the item if the task only takes an item of another one's output."""
    if not isinstance(node, DaskTask) or len(node.args) != 2 or len(node.dependencies) != 1:
        return None
    (key,), (source, index) = node.dependencies, node.args
    if not isinstance(source, (Alias, TaskRef)):
        return None
    if node.func is operator.getitem and type(index) is int:
        return key, index
    if type(index) is tuple and _cuts_blocks(node.func) and all(map(_is_range, index)):
        return key, tuple((axis.start, axis.stop) for axis in index)
    return None


def _cuts_blocks(function: Callable[..., Any]) -> bool:
    # Without this module there are no arrays, and perhaps no NumPy.
    blocks = sys.modules.get("dask.array.chunk")
    return blocks is not None and function is blocks.getitem


def _is_range(index: Any) -> bool:
    return type(index) is slice and type(index.start) is type(index.stop) is int and index.step is None


def _splits(graph: Graph, told: set[Any]) -> dict[Any, dict[_Item, int]]:
    """The tasks of whose outputs others take only items, as in shuffles and rechunks, and the part of each item."""
    taken: dict[Any, set[_Item] | None] = {}
    for node in graph.values():
        if isinstance(node, Alias):
            continue
        item = _item_of(node)
        for name in node.dependencies:
            source = _end(graph, name)
            if item is None:
                taken[source] = None
            elif (items := taken.setdefault(source, set())) is not None:
                items.add(item[1])
    return {
        key: {item: part for part, item in enumerate(sorted(items, key=lambda item: (type(item) is int, item)))}
        for key, items in taken.items()
        if items and len(items) > 1 and key not in told and _may_split(graph.get(key))
    }


def _may_split(node: GraphNode | None) -> bool:
    # A task that takes an item may become a part itself, and parts have no parts.
    return isinstance(node, DaskTask) and _item_of(node) is None


class _Part(NamedTuple):
    """A part of a task's output."""

    task: Task
    number: int
    of: int


class _Literal:
    """A small value of the graph."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


class _Argument:
    """A task's output as an argument. Futures inside of Dask's tasks are pickled in the same way."""

    __slots__ = ("_task",)

    def __init__(self, task: Task) -> None:
        self._task = task

    def __reduce__(self) -> tuple[Any, ...]:
        assert serialization.pickling.reduce_future is not None
        return serialization.pickling.reduce_future(self)


def _argument(value: Any) -> Any:
    if isinstance(value, _Part):
        return _Argument(value.task)
    return _Argument(value) if isinstance(value, Task) else value.value


def _data(client: Client, node: Any) -> Any:
    """The value of the graph for the tasks that take it."""
    value = node.value
    pieces = serialization.dumps(value)
    if sum(map(len, pieces)) <= _SMALL_MAX:
        return _Literal(value)
    return client._session.send_ahead(f"data-{node.key}", pieces)


def _run(node: Any, values: Mapping[Any, Any]) -> Any:
    """Runs one task of a graph on a worker."""
    return node(values)


def _split(node: Any, items: list[_Item], values: Mapping[Any, Any]) -> call_format.Parts:
    """Runs a task of which others take items."""
    result = node(values)
    indices = (item if isinstance(item, int) else tuple(slice(*axis) for axis in item) for item in items)
    return call_format.Parts([result[index] for index in indices])


def _take(values: Mapping[Any, Any]) -> Any:
    """Returns the only value."""
    (value,) = values.values()
    return value


_RUN, _SPLIT, _TAKE = (bytes(serialization.dumps(function)[0]) for function in (_run, _split, _take))


def _options_of(annotations: Mapping[str, Any], options: Mapping[str, Any]) -> Callable[[Any, Any], bytes]:
    """A function that gives a task's options by its key, and the part that it takes. They are the annotations of the
    graph, and the options of the call."""
    common = {name: options[name] for name in _OPTIONS if options.get(name) is not None}
    by_key: dict[Any, dict[str, Any]] = {}
    for name in _OPTIONS:
        for key, value in (annotations.get(name) or {}).items():
            by_key.setdefault(key, {})[name] = value

    def encode(given: Mapping[str, Any], label: str, part: Any = None) -> bytes:
        return _options(
            given.get("workers"),
            given.get("resources"),
            given.get("retries"),
            given.get("priority") or 0,
            given.get("allow_other_workers") or False,
            label,
            timeout_ms=_timeout_ms(given.get("task_timeout")),
            part=part,
        )

    defaults: dict[str, bytes] = {}

    def options_of(key: Any, part: Any) -> bytes:
        # Dask's own dashboard groups tasks in the same way.
        label = key_split(key)
        if part is not None or key in by_key:
            return encode({**common, **by_key.get(key, {})}, label, part)
        if label not in defaults:
            defaults[label] = encode(common, label)
        return defaults[label]

    return options_of
