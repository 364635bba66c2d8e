"""Actors that outlast their client. The task of each is a data set, so the cluster keeps it and can run it again."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core import plain_results
from starling._core.session import Failure, Task
from starling.actor import Actor, ActorInfo, submit_actor
from starling.datasets import ACTOR_PREFIX

if TYPE_CHECKING:
    from starling.client import Client

_NAME_BYTES_MAX: Final = 200
SCHEDULER: Final = "starling.scheduler"
"""The name of the actor that stands in for Dask's scheduler."""


def start(client: Client, name: str, make: Callable[..., Any], args: Any, kwargs: Any, options: bytes) -> Actor | None:
    """Starts an actor, and waits for its constructor. `None` if the name is taken."""
    if _task_of(client, name):
        return None
    task = submit_actor(client, make, args, kwargs, options, name=name, kept_as=_data_set(name))._task
    try:
        client._session.ask("publish", name=_data_set(name), tasks=[task.number])
    except errors.StarlingError:
        if task.failure is not None:
            raise _exception(name, task.failure) from None
        if _task_of(client, name):
            return None
        raise
    try:
        return _handle(client, name, task)
    except BaseException:
        stop(client, name)
        raise


def find(client: Client, name: str) -> Actor | None:
    """Waits until the actor runs. `None` if there is none. Raises the error of a restart that has failed."""
    task = _task_of(client, name)
    return _handle(client, name, task) if task else None


def stop(client: Client, name: str) -> bool:
    """False if there is no such actor."""
    return bool(client._session.ask("unpublish", name=_data_set(name)))


def _data_set(name: str) -> str:
    if not isinstance(name, str) or not 0 < len(name.encode()) <= _NAME_BYTES_MAX:
        raise ValueError(f"the name of an actor is {name!r}: give a string of 1 to {_NAME_BYTES_MAX} bytes")
    return ACTOR_PREFIX + name


def _task_of(client: Client, name: str) -> Task | None:
    data_set, task = _data_set(name), client._session.new_task(name)
    return task if client._session.ask("data_set", name=data_set, tasks=[task.number]) == 1 else None


def _exception(name: str, failure: Failure) -> BaseException:
    """That of the constructor, which is the user's own code unless the actor is ours."""
    return plain_results.exception(failure) if name == SCHEDULER else failure.exception()


def _handle(client: Client, name: str, task: Task) -> Actor:
    task.wait()
    if task.failure is not None:
        raise _exception(name, task.failure)
    handle = Actor(ActorInfo(*plain_results.load(task, _resolve)))
    handle._client = client
    return handle


def _resolve(module: str, name: str) -> Any:
    """Has the pickle of a handle give the fields of its :class:`ActorInfo`."""
    stand_ins = {
        "Actor": lambda fields, source: fields,
        "ActorInfo": type("Fields", (), {"__new__": lambda _, *fields: fields}),
    }
    if module != Actor.__module__ or name not in stand_ins:
        raise LookupError(f"it names {module}.{name}")
    return stand_ins[name]
