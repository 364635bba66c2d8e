"""Named actors, which outlive their client. Each actor's task is published as a dataset, so the cluster keeps it and
can rerun it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core import plain_results
from starling._core.task import Failure, Task
from starling.actor import Actor, ActorInfo, submit_actor
from starling.datasets import ACTOR_PREFIX

if TYPE_CHECKING:
    from starling.client import Client

_NAME_BYTES_MAX: Final = 200
SCHEDULER: Final = "starling.scheduler"
"""The name of the actor that emulates Dask's scheduler."""


def start(client: Client, name: str, make: Callable[..., Any], args: Any, kwargs: Any, options: bytes) -> Actor | None:
    """Starts an actor, and waits for its constructor. `None` if the name is taken."""
    if _task_of(client, name):
        return None
    task = submit_actor(client, make, args, kwargs, options, name=name, kept_as=_dataset_name(name))._task
    try:
        client._session.deferrals.submit_now([task])
        client._session.rpc("publish", name=_dataset_name(name), tasks=[task.number])
    except errors.StarlingError:
        if task.failure is not None:
            raise _exception(name, task.failure) from None
        if _task_of(client, name):
            return None
        raise
    try:
        return _wait_for_handle(client, name, task)
    except BaseException:
        stop(client, name)
        raise


def find(client: Client, name: str) -> Actor | None:
    """Waits until the actor is running. Returns `None` if it does not exist, and raises the error of a failed
    restart."""
    task = _task_of(client, name)
    return _wait_for_handle(client, name, task) if task else None


def stop(client: Client, name: str) -> bool:
    """Stops the actor. Returns false if it does not exist."""
    return bool(client._session.rpc("unpublish", name=_dataset_name(name)))


def _dataset_name(name: str) -> str:
    if not isinstance(name, str) or not 0 < len(name.encode()) <= _NAME_BYTES_MAX:
        raise ValueError(f"the name of an actor is {name!r}: pass a string of 1 to {_NAME_BYTES_MAX} bytes")
    return ACTOR_PREFIX + name


def _task_of(client: Client, name: str) -> Task | None:
    data_set, task = _dataset_name(name), client._session.new_task(name)
    return task if client._session.rpc("data_set", name=data_set, tasks=[task.number]) == 1 else None


def _exception(name: str, failure: Failure) -> BaseException:
    """The constructor's exception. It is fully unpickled only for user-defined actors."""
    return plain_results.exception(failure) if name == SCHEDULER else failure.exception()


def _wait_for_handle(client: Client, name: str, task: Task) -> Actor:
    task.wait()
    if task.failure is not None:
        raise _exception(name, task.failure)
    handle = Actor(ActorInfo(*plain_results.load(task, _resolve)))
    handle._client = client
    return handle


def _resolve(module: str, name: str) -> Any:
    """Resolves the names in a pickled handle to stubs that yield the fields of its :class:`ActorInfo`."""
    stand_ins = {
        "Actor": lambda fields, source: fields,
        "ActorInfo": type("Fields", (), {"__new__": lambda _, *fields: fields}),
    }
    if module != Actor.__module__ or name not in stand_ins:
        raise LookupError(f"it names {module}.{name}")
    return stand_ins[name]
