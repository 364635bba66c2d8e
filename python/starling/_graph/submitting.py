"""Executes a graph's submission commands, and creates its futures."""

from __future__ import annotations

import functools
import uuid
import weakref
from collections.abc import Iterable, Mapping, MutableMapping
from typing import Any, Final

from starling._core.keys import with_suffix
from starling._core.session import Session
from starling._core.task import Task
from starling._graph.graph import Key, TaskGraph, layer_of
from starling._graph.steps import (
    Argument,
    Output,
    ScatterData,
    SendTemplate,
    StartActor,
    Step,
    SubmitCall,
    SubmitInputSet,
)
from starling._graph.target import TargetCluster
from starling._protocol import call_bundles, call_format, task_keys
from starling._protocol.call_format import PickledCall
from starling.actor import submit_actor
from starling.future import Future

_WRITES_PER_MARK: Final = 256
"""Each mark ends a batch of submissions to the scheduler, and the client holds the outputs of unmarked writes."""


def submit_steps(graph: TaskGraph, target: TargetCluster, steps: Iterable[Step]) -> dict[Key, Future]:
    """Returns the future of each wanted key. The client holds no other task, so the cluster frees their outputs."""
    submitted: MutableMapping[Any, Task] = weakref.WeakKeyDictionary() if graph.releases_early else {}
    tasks = _send_steps(graph, target, steps, submitted)
    renamed = register_keys(target.session, tasks, graph.ambiguous) if graph.keeps_futures else {}
    return {key: Future(task, target.client, renamed.get(key, key)) for key, task in tasks.items()}


def _send_steps(
    graph: TaskGraph, target: TargetCluster, steps: Iterable[Step], submitted: MutableMapping[Any, Any]
) -> dict[Key, Task]:
    """Returns the task of each wanted key. `submitted` gets the task of each step's output."""
    session = target.session
    session.code.refresh()
    session.finishing.expect_keys(graph.wanted)
    scattered: list[Output] = []
    templates: list[Output] = []
    writes = _WriteSender(session) if graph.writes else None
    for step in steps:
        if isinstance(step, SubmitCall):
            call = step.pieces, [submitted.get(source, source) for source in step.inputs]
            if writes is not None and step.is_write:
                submitted[step.output] = writes.submit(step, call)
                continue
            submitted[step.output] = session.submit(
                step.key, call, step.options, step.is_silent, is_listed=False, save_request=step.save_request
            )
        elif isinstance(step, SendTemplate):
            submitted[step.output] = _submit_template(session, step)
            templates.append(step.output)
        elif isinstance(step, SubmitInputSet):
            submitted[step.output] = session.submit_input_set(step.key, [submitted.get(it, it) for it in step.writes])
        elif isinstance(step, ScatterData):
            submitted[step.output] = session.send_ahead(step.key, step.pieces)
            scattered.append(step.output)
        elif isinstance(step, StartActor):
            arguments = {name: _bind_argument(value, submitted) for name, value in step.arguments.items()}
            submitted[step.output] = submit_actor(target.client, step.node, (arguments,), {}, step.options)._task
        else:
            tasks = {key: submitted.get(source, source) for key, source in step.sources.items()}
    if writes is not None:
        writes.mark()
        session.finishing.watch_writes(tasks.values())
    graph.scattered.extend(submitted[output] for output in scattered)
    if graph.scattered:
        # Keep scattered data until the tasks complete: recomputing a lost output needs it, and the client may be unable
        # to resend it.
        keep = functools.partial(_keep_alive, list(graph.scattered))
        for key in tasks.keys() - graph.existing.keys():
            tasks[key].when_done(keep)
    if templates:
        # Rerunning a task in the client needs its template, whose call the client may have forgotten by then.
        holders = [submitted[output] for output in templates]
        for key in tasks.keys() - graph.existing.keys():
            if not hasattr(tasks[key], "sources"):
                tasks[key].sources = holders
    return tasks


class _WriteSender:
    """Submits the writes of a graph behind the stale ones, and names them to the cluster."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._gate = session.writes.gate()
        self._unmarked: list[Task] = []
        session.writes.has_any = True

    def submit(self, step: SubmitCall, call: PickledCall) -> Task:
        task = self._session.submit_write(step.key, call, step.options, step.is_silent, step.save_request, self._gate)
        self._unmarked.append(task)
        if len(self._unmarked) == _WRITES_PER_MARK:
            self.mark()
        return task

    def mark(self) -> None:
        self._session.writes.mark(self._unmarked)
        self._unmarked.clear()


def _submit_template(session: Session, step: SendTemplate) -> Task:
    """Unlike a scattered value, the output of this task can be recomputed."""
    call = call_format.pickle_call(call_format.pickle_function(bytes), (step.head,), {})
    task = session.submit(task_keys.HIDDEN, call, step.options, is_silent=True, is_listed=False)
    task.code = session.code.holder_for(session, [call_bundles.function_pickle(step.head)])
    return task


def _bind_argument(value: Any, submitted: Mapping[Any, Task]) -> Any:
    return Argument(submitted.get(value._task, value._task)) if isinstance(value, Argument) else value


def _keep_alive(tasks: list[Task]) -> None:
    """A callback that holds its tasks until it is called."""


def register_keys(session: Session, tasks: Mapping[Key, Task], ambiguous: set[Key]) -> dict[Key, Key]:
    """Registers the keys, so that later graphs can find the tasks. Returns new keys for layers that collide with live
    futures."""
    taken = {layer_of(key) for key, task in tasks.items() if key in ambiguous and session.is_taken(key, task)}
    suffix = uuid.uuid4().hex if taken else ""
    renamed = {key: with_suffix(key, suffix) for key in tasks if layer_of(key) in taken}
    for key, task in tasks.items():
        task.is_named |= key in ambiguous
        session.name(renamed.get(key, key), task)
    return renamed
