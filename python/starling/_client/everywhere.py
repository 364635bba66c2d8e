"""Broadcast calls, as in `Client.run`. They bypass the task queue, and a worker's other processes replay them before
their next task."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from typing import Any

from starling import errors
from starling._core import addresses
from starling._core.callbacks import call_when_done
from starling._core.session import Session
from starling._core.task import Failure, Task
from starling._core.task_context import get_worker
from starling._diagnostics import versions
from starling._protocol import call_format, pinned_results, serialization
from starling._protocol.call_format import PickledCall
from starling.scheduler import _parameters_of


def pickle_call(function: Callable[..., Any], args: Any, kwargs: Any) -> PickledCall:
    """Pickles a call whose function may take a `dask_worker` argument."""
    return call_format.pickle_call(call_format.pickle_function(with_worker(function)), args, kwargs)


def with_worker(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps the function so that it receives the worker, if it has a `dask_worker` parameter."""
    return functools.partial(_with_worker, function) if "dask_worker" in _parameters_of(function) else function


def _with_worker(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    return function(*args, **{"dask_worker": get_worker(), **kwargs})


def start(session: Session, call: PickledCall, workers: Iterable[str] | None, **options: Any) -> dict[str, Task]:
    """Starts a call on the given workers (names, hosts or addresses), or on all with a compatible Python. Returns the
    tasks keyed by the given names, or else by address."""
    all_workers = session.rpc("workers")
    compatible = [worker["address"] for worker in all_workers if versions.has_same_python(worker)]
    tasks: dict[str, Task] = {}
    # The call bypasses the scheduler, so it must carry the user's modules itself.
    buffers = session.code.embed(call, sets_up=bool(options.get("sets_up")))
    _, inputs = call
    call = (buffers, inputs)
    if workers is None:
        workers = compatible
    elif isinstance(workers, str):
        workers = [workers]
    for name in workers:
        named = addresses.select(all_workers, [name])
        if address := next((worker["address"] for worker in named if versions.has_same_python(worker)), None):
            tasks[name] = session.run_on("run", call, {"workers": [address], **options})
        elif named:
            tasks[name] = session.failed("run", Failure(errors.OTHER, versions.python_mismatch_message(named[0])))
        else:
            text = f"there is no worker {name!r}, or it has left: scheduler_info() lists them"
            tasks[name] = session.failed("run", Failure(errors.WORKERS_LOST, text))
    return tasks


def results(session: Session, tasks: dict[str, Task], on_error: str = "raise") -> dict[str, Any]:
    """Waits for the tasks returned by :func:`start`, and returns their results by worker."""
    # An error here must not cancel the call on the other workers.
    keep(tasks)
    found: dict[str, Any] = {}
    for name, task in tasks.items():
        task.wait()
        error = task.failure.exception() if task.failure else None
        try:
            if error is None:
                pieces = task.fetch().pieces(session)
                found[name] = serialization.loads(pieces)
                # With `processes=False`, an unpicklable result was pinned in this process.
                pinned_results.unpin_reference(pieces[0])
        except TypeError as unpicklable:
            error = unpicklable
        if error is not None and on_error == "raise":
            raise error
        if error is not None and on_error == "return":
            found[name] = error
    return found


def keep(tasks: dict[str, Task]) -> None:
    """Keeps the tasks returned by :func:`start` alive until they complete."""
    for task in tasks.values():
        # A task with a callback stays referenced until it completes, so an empty callback is enough.
        call_when_done(task, lambda: None)
