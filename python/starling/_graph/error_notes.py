"""Tells from which block or partition, and from which file, the exception of a computation comes."""

from __future__ import annotations

import contextlib
import functools
import math
import types
from collections.abc import Iterable
from typing import Any, Final

from starling._core import computation_context, origin_notes
from starling._core.kept_calls import Callee, KeptCall, keep_arguments
from starling._core.seen_failures import FailedCall
from starling._core.session import Session
from starling._core.task import FINISHED, Task, add_call_note
from starling._dask_compat import graphs, task_origins
from starling._dask_compat.flat_tasks import EXECUTE_SUBGRAPH
from starling._dask_compat.graphs import Graph, Lowered
from starling._dask_compat.task_origins import GraphOutline
from starling._graph.failed_graph import FailedGraph
from starling._protocol.call_format import name_of
from starling._protocol.error_format import CONTROL_ESCAPES
from starling._protocol.urls import public_part_of_url

_GRAPHS_MAX: Final = 16
"""For each future. In a loop, each `persist` may take the unfinished result of the one before."""


def record_failure(session: Session, error: BaseException, expression: Any, lowered: Lowered) -> None:
    """If a task of the graph has failed with this exception: extends its note, and keeps the task for `Client.debug`.
    `expression` is what Dask has given to the scheduler."""
    failure, computation = session.last_raised, computation_context.computation.get()
    if failure is None or failure.error_id != id(error) or failure.key is None:
        return
    target: FailedCall | FailedGraph | None = None
    if (key := task_origins.find_key(lowered.graph, failure.key)) is not None:
        target = FailedGraph(lowered.graph, key, failure.has_killed_process)
        # A graph of an unknown form must cost only these details, and never replace the user's exception.
        with contextlib.suppress(Exception):
            origins = _GraphOrigins(lowered, expression)
            origin_notes.add_note(error, failure.key, [origins], replaced=failure.note, worker=failure.worker)
            add_call_note(error, failure.key, failure.worker, call=origins.find_call(failure.key))
    # The computation's own tasks end with it, but the user may keep the future that has failed.
    elif (failed := _find_failed_input(session, lowered.graph, failure.key)) is not None:
        target = FailedCall.of(failed)
    if target is not None and computation is not None and (seen := computation.handled_failure) is not None:
        computation.handled_failure = seen._replace(target=target)


def keep_outline(session: Session, tasks: list[Task], layers: Any, lowered: Lowered) -> None:
    """For the results of a graph that does not block. Their exceptions come when the graph is long gone."""
    if all(task.status == FINISHED for task in tasks):
        return
    # A graph of an unknown form must cost only the details of a note.
    with contextlib.suppress(Exception):
        _add_origins(session, tasks, (_GraphOrigins(lowered, layers),))


def inherit_outlines(session: Session, tasks: Iterable[Task], inputs: Iterable[Task]) -> None:
    """The tasks get the failures of these inputs, whose futures the user may drop meanwhile."""
    inherited: dict[origin_notes.Origins, None] = {}
    for origins in dict.fromkeys([task.origins for task in inputs]):
        inherited.update(dict.fromkeys(origins))
    _add_origins(session, tasks, tuple(inherited))


def _add_origins(session: Session, tasks: Iterable[Task], added: tuple[origin_notes.Origins, ...]) -> None:
    # Most tasks share one tuple.
    extended = functools.cache(lambda origins: tuple(dict.fromkeys(origins + added))[-_GRAPHS_MAX:])
    with session._lock:
        for task in tasks:
            if task.status != FINISHED:
                task.origins = extended(task.origins)


def _find_failed_input(session: Session, graph: Graph, task_key: Any) -> Task | None:
    """One of the graph's futures that has the failure of this task."""
    keys = set(graph).union(*[getattr(node, "dependencies", ()) for node in graph.values()])
    for task in session.find_all(keys).values():
        if task.failure is not None and task.failure.cause_key == task_key:
            return task
    return None


class _GraphOrigins:
    """Describes the failed tasks of a graph. It refers to no task, function or future, and so keeps no data alive."""

    def __init__(self, lowered: Lowered, layers: Any) -> None:
        self._outline = GraphOutline(lowered.graph, layers, lowered.expression)
        self._calls = _keep_delayed_calls(lowered.graph)

    def __call__(self, key: Any, code: types.CodeType | None, /) -> str | None:
        return _describe(self._outline, key, code)

    def find_call(self, key: Any) -> KeptCall | None:
        return self._calls.get(key)


def _keep_delayed_calls(graph: Graph) -> dict[Any, KeptCall]:
    calls: dict[Any, KeptCall] = {}
    # The calls without keyword arguments share these, by the id of their function.
    callees: dict[int, Callee] = {}
    for key, node in graph.items():
        if type(key) is not str or type(node) is not graphs.Task or node.func is EXECUTE_SUBGRAPH:
            continue
        if node.kwargs:
            callee = Callee(name_of(node.func), node.func, node.kwargs)
        elif (known := callees.get(id(node.func))) is None:
            callee = callees[id(node.func)] = Callee(name_of(node.func), node.func, {})
        else:
            callee = known
        calls[key] = callee, keep_arguments(node.args)
    return calls


def _describe(outline: GraphOutline, task_key: Any, code: types.CodeType | None) -> str | None:
    data = path = None
    # A key of an unknown form must never replace the user's exception.
    with contextlib.suppress(Exception):
        if (key := outline.find_key(task_key)) is not None:
            data = _describe_data(outline, key, code)
            path = outline.find_file(key)
    if not path:
        return data
    return f"{data or origin_notes.describe_task(task_key)}, from {_without_secrets(path).translate(CONTROL_ESCAPES)}"


def _describe_data(outline: GraphOutline, key: Any, code: types.CodeType | None) -> str | None:
    if (partition := outline.find_partition(key)) is not None:
        return f"on partition {partition}"
    block = outline.find_block(key, code)
    if block is None:
        return None
    if not block.chunks:
        return f"on block {block.position}"
    slices = map(_format_slice, block.position, block.chunks)
    return f"on block {block.position} = [{', '.join(slices)}]"


def _format_slice(number: int, lengths: tuple[int, ...]) -> str:
    if len(lengths) == 1:
        return ":"
    start, stop = sum(lengths[:number]), sum(lengths[: number + 1])
    return "?" if math.isnan(stop) else f"{start}:{stop}"


def _without_secrets(path: str) -> str:
    return public_part_of_url(path) if "://" in path else path
