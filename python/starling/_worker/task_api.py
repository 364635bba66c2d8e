"""`secede`, `rejoin`, `worker_client` and `get_devices` for use inside tasks, and `fire_and_forget`."""

from __future__ import annotations

import contextlib
import contextvars
import threading
import warnings
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from starling._core import open_clients, task_context
from starling._core.session import Session
from starling._core.task import Task
from starling._protocol import main_thread, wire
from starling.future import futures_of

if TYPE_CHECKING:
    from starling.client import Client
_SECEDE_AFTER_SECONDS: Final = 1.0
"""How long a task inside :func:`worker_client` keeps its slot. If each seceded immediately, all queued tasks would
start before the first had submitted anything."""


class _Seceded(threading.local):
    """Holds the callback that reacquires the slot, while this thread's task has seceded."""

    resume: Callable[[], None] | None = None


_seceded = _Seceded()


def get_devices() -> list[str]:
    """Returns the ids of the GPUs that this task sees, as its worker has declared them.

    The list is empty unless the task has the resource `GPU`, and its worker declares devices. Libraries number these
    devices from 0. Raises `ValueError` outside a task.

    Examples
    --------
    >>> client.submit(get_devices).result()
    []
    """
    return list(task_context.get_worker()._task_devices)


def secede() -> None:
    """Frees the calling task's slot for another task, until :func:`rejoin` or the end of the task.

    A task that waits for futures secedes automatically.

    Examples
    --------
    >>> import time
    >>> def pause():
    ...     secede()
    ...     time.sleep(0.01)
    >>> client.submit(pause).result()
    """
    before_waiting = open_clients.get()._session.before_waiting
    if before_waiting is None or task_context.current_slot() is None:
        raise ValueError("no task runs here: call secede in a task")
    rejoin()
    _seceded.resume = before_waiting(wire.SECEDES)


def rejoin() -> None:
    """Reacquires a slot for a task that has called :func:`secede`.

    Examples
    --------
    >>> import time
    >>> def pause_and_add(numbers):
    ...     secede()
    ...     time.sleep(0.01)
    ...     rejoin()
    ...     return sum(numbers)
    >>> client.submit(pause_and_add, [1, 2]).result()
    3
    """
    resume, _seceded.resume = _seceded.resume, None
    if resume is not None:
        resume()


@contextlib.contextmanager
def worker_client(timeout: float | None = None, separate_thread: bool = True) -> Iterator[Client]:
    """A context manager that provides a client inside a task, the same as :func:`starling.get_client`.

    Parameters
    ----------
    timeout
        Accepted for compatibility with Dask, and ignored: the client needs no new connection.
    separate_thread
        True to secede once the block has run for a second, so that the task can poll its futures. A task that blocks on
        futures frees its slot regardless.

    Examples
    --------
    >>> def total(numbers):
    ...     with worker_client() as client:
    ...         return sum(client.gather(client.map(abs, numbers)))
    >>> client.submit(total, [-1, -2]).result()
    3
    """
    task_context.note_client_use()
    client = open_clients.get()
    before_waiting = client._session.before_waiting
    if before_waiting is None or not separate_thread:
        yield client
        return
    block_exited, task_thread = threading.Event(), main_thread.task_thread()

    def free_slot() -> None:
        task_context.on_behalf_of.set(task_thread)
        if not block_exited.wait(_SECEDE_AFTER_SECONDS):
            with client._session.waiting(wire.NOT_FOR_TASKS | wire.KEEPS_PROCESS | wire.SECEDES):
                block_exited.wait()

    helper = threading.Thread(target=contextvars.copy_context().run, args=(free_slot,), daemon=True)
    helper.start()
    try:
        yield client
    finally:
        block_exited.set()
        helper.join()


def local_client(*args: Any, **kwargs: Any) -> contextlib.AbstractContextManager[Client]:
    """Dask's deprecated name of :func:`worker_client`."""
    warnings.warn("local_client has moved to worker_client: use that name", stacklevel=2)
    return worker_client(*args, **kwargs)


def fire_and_forget(futures: Any = None, *, obj: Any = None) -> None:
    """Runs tasks to completion, even if no futures refer to them any more.

    The tasks continue after the client closes or its process is killed, and their inputs are kept until they finish. A
    cluster started by this program still shuts down with it. Failures are logged.

    Parameters
    ----------
    futures
        Futures or persisted collections, possibly nested in lists and dicts.
    obj
        Dask's name for `futures`.

    Examples
    --------
    >>> fire_and_forget(client.submit(lambda: Event("saved").set()))
    >>> Event("saved").wait()
    True
    """
    by_session: dict[Session, list[Task]] = {}
    for future in futures_of(futures, o=obj):
        by_session.setdefault(future._task._session, []).append(future._task)
    for session, tasks in by_session.items():
        session.fire_and_forget(tasks)
