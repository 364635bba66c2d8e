"""Submits tasks from a background thread, so that the caller gets its futures at once.

The thread is called a *deferral*. Until it has submitted the real tasks, the futures refer to *placeholders*, each of
which then takes over one real task. This module provides these tasks, even if the submission fails. For the
mechanism, see `_core/deferral.py`.
"""

from __future__ import annotations

import operator
import threading
import traceback
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from starling._core import event_loop, task_context
from starling._core.deferral import Deferral
from starling._core.task import Task
from starling._dask_compat.property_locks import remove_property_locks
from starling.errors import ClusterLost, FutureCancelledError, StarlingError
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client


def can_defer(client: Client) -> bool:
    """True if the caller may start a deferral. It may not:

    - in an `atexit` handler, which cannot start threads;
    - if the job's journal forbids it;
    - if too many deferrals are running, or from within another deferral;
    - in a task, since only the task's own thread can give up its worker slot while it waits.
    """
    deferrals = client._session.deferrals
    if not threading.main_thread().is_alive() or not client._journal().allows_deferral:
        return False
    return deferrals.has_capacity() and deferrals.current() is None and task_context.current_slot() is None


def defer(
    client: Client,
    keys: Sequence[Any],
    submit: Callable[[Deferral], Sequence[Task]],
    is_optional: bool = True,
    is_write: bool = False,
    held: Iterable[Task] = (),
) -> list[Task]:
    """Calls `submit` on a background thread, and at once returns a placeholder for each key.

    `submit` returns the real task for each key. It must not register these tasks under keys that other code can look
    up, since the placeholders take them over. If `submit` raises, the placeholders fail with its exception.
    For the options, see `Deferrals.start`.
    """
    session = client._session

    def run(deferral: Deferral) -> list[Task]:
        with event_loop.blocking():
            try:
                tasks = _make_exclusive(client, submit(deferral), deferral)
            except ClusterLost:
                raise
            except Exception as error:
                deferral.mark_tasks()
                # The failing tasks keep the error alive. Clear the local variables in its traceback, which would
                # otherwise keep other tasks alive too.
                traceback.clear_frames(error.__traceback__)
                tasks = [] if deferral.is_abandoned else _submit_failures(client, error, len(keys))
        with deferral.interruptible():
            session.deferrals.wait_until_sent(tasks)
        if not deferral.is_abandoned:
            session.deferrals.submit_now(tasks)
        return tasks

    remove_property_locks()
    return session.deferrals.start(keys, run, is_optional, is_write, held)


def _make_exclusive(client: Client, tasks: Sequence[Task], deferral: Deferral) -> list[Task]:
    """Replaces each shared task by a new one with the same result, since a placeholder needs a task of its own.

    A task is shared if it occurs earlier in the list, or if it is older than the deferral, so the program may hold it.
    """
    seen: set[Task] = set()
    exclusive: list[Task] = []
    for task in tasks:
        is_shared = task in seen or task.serial < deferral.first_serial
        seen.add(task)
        if is_shared:
            # `getitem((x,), 0)` serves as the identity function.
            copy = client.submit(operator.getitem, (Future(task, client),), 0, pure=False)
            exclusive.append(copy._task)
        else:
            exclusive.append(task)
    return exclusive


def _submit_failures(client: Client, error: Exception, count: int) -> list[Task]:
    """Submits `count` tasks that raise `error`.

    Failing the placeholders only in the client is not enough: their dependents would then fail with a different error.
    """

    # A nested function is pickled by value, so workers of every release can run it.
    def fail(error: Exception) -> None:
        raise error

    try:
        tasks = [client.submit(fail, error, pure=False)._task for _ in range(count)]
    except Exception:
        # The error may be impossible to pickle, so send only its type's name and its message.
        error = StarlingError(f"{type(error).__name__}: {error}")
        tasks = [client.submit(fail, error, pure=False)._task for _ in range(count)]
    if isinstance(error, FutureCancelledError):
        client._session.cancel(tasks)
    return tasks
