"""Access to the process that emulates Dask's scheduler: a named actor that is started on first use."""

from __future__ import annotations

import functools
import urllib.parse
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from starling import errors
from starling._client import named_actors
from starling._core import event_loop
from starling._core.task_options import _PRIORITY_MAX, _options
from starling._server import running_nodes
from starling.actor import Actor, ActorFuture
from starling.scheduler import Scheduler, _parameters_of, no_handler

if TYPE_CHECKING:
    from starling.client import Client


def local_scheduler(client: Client) -> Scheduler | None:
    """The :class:`Scheduler` with which this program has started the client's cluster, if it has."""
    if not running_nodes:
        return None
    address = client._describe_scheduler()["address"]
    owners = (node.owner for node in list(running_nodes) if node.is_scheduler_at(address))
    return next((owner for owner in owners if isinstance(owner, Scheduler)), None)


def run(client: Client, function: Callable[..., Any], args: Any, kwargs: Any, waits: bool) -> Any:
    """Calls a function in the process. While there is no worker for that, a scheduler of this program takes its place,
    unless the function could leave handlers or plugins there, which clients would not reach."""
    is_local = "dask_scheduler" not in _parameters_of(function) and local_scheduler(client) is not None
    if is_local and not client._select_workers(None):
        loop, local_call = event_loop.shared_loop(), functools.partial(function, *args, **kwargs)
        return (
            event_loop.run_on(loop, lambda: event_loop.settle(local_call())) if waits else loop.add_callback(local_call)
        )
    call = ensure(client)._run(function, args, kwargs, waits)
    return call.result() if waits else call._confirm()


def ensure(client: Client) -> Actor:
    """The handle of the process, which is started if there is none."""
    while (found := find(client) or _start(client)) is None:
        pass
    # The old handle notices a restart.
    client._scheduler_process = client._scheduler_process or found
    return client._scheduler_process


def find(client: Client) -> Actor | None:
    """The handle of the process, if there is one."""
    try:
        return named_actors.find(client, named_actors.SCHEDULER)
    except (errors.ClusterLost, errors.VersionMismatch):
        raise
    except (errors.StarlingError, errors.FutureCancelledError):
        # The cluster has abandoned this actor. Free its name for the next one.
        named_actors.stop(client, named_actors.SCHEDULER)
        return None


def _start(client: Client) -> Actor | None:
    # Libraries open ports in this process, and point workers at the host of the scheduler's address.
    host = urllib.parse.urlsplit(client._describe_scheduler()["address"]).hostname
    options = _options(host, None, None, _PRIORITY_MAX, True, "scheduler")
    return named_actors.start(client, named_actors.SCHEDULER, Scheduler, (), {}, options)


def start_handler(client: Client, name: str, /, **kwargs: Any) -> ActorFuture[Any]:
    """Calls `dask_scheduler.handlers[name]`, and does not wait for its result."""
    client._scheduler_process = client._scheduler_process or find(client)
    if client._scheduler_process is None:
        raise no_handler(name)
    call: ActorFuture[Any] = client._scheduler_process._handle(name, kwargs)
    return call
