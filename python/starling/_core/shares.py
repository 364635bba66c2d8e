"""Shares: internal datasets through which clients pass futures to each other, as in queues and variables.

A future belongs to one client, but its result must stay available to the receiver after the sender has dropped it. The
cluster keeps a share while it is *linked*, as by a queue's item, or while any client has futures of it.
`crates/pyhost/src/session/shared_futures.rs` implements shares.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
import uuid
import weakref
from collections.abc import Sequence
from typing import Any, Final

from starling._core.durations import deadline
from starling._core.session import Session
from starling._core.task import FINISHED, PENDING, Task
from starling.errors import StarlingError

PREFIX: Final = "starling.share/"
_DONE_SUFFIX: Final = ".done"
"""Ends the name of a share whose tasks were all done when it was created."""
_LEASES: Final = 2**32 - 1
"""The capacity of a share's semaphore."""
_STATUS_SECONDS: Final = 1.0
"""The longest wait for the status of the tasks of a done share. They may be running again, if their results were
lost."""
_RETAIN_SECONDS: Final = 10.0
"""The longest wait of :func:`retain` for pending tasks, and again for the copies."""


def create(session: Session, tasks: Sequence[Task], name: str | None = None) -> str:
    """Creates a linked share of these tasks, and returns its name."""
    # The output of a dataset is copied by a new task.
    is_done = all(task.status != PENDING and not hasattr(task, "dataset") for task in tasks)
    name = name or PREFIX + uuid.uuid4().hex + _DONE_SUFFIX * is_done
    try:
        _rpc(session, "create", name=name, tasks=[task.number for task in tasks])
    except BaseException:
        unlink(session, name)
        raise
    return name


def open_tasks(session: Session, name: str, count: int) -> list[Task] | None:
    """New tasks for the outputs of a share, or `None` if it is not linked."""
    tasks = [session.new_task(name) for _ in range(count)]
    if not _bind(session, name, tasks):
        return None
    if name.endswith(_DONE_SUFFIX):
        _wait(tasks, _STATUS_SECONDS, flags=None)
    return tasks


def unlink(session: Session, name: str) -> None:
    """Lets the cluster drop the share once no client has futures of it."""
    _rpc(session, "unlink", name=name)


def drop(session: Session, name: str) -> None:
    """Like :func:`unlink`, but drops an unused share at once, since this client may close before it collects any."""
    unlink(session, name)
    if not session.rpc("holders", name=name, leases=_LEASES):
        session.rpc("unpublish", name=name)


def retain_when_finished(session: Session, tasks: Sequence[Task], prefix: str) -> None:
    """Calls :func:`retain` for the finished tasks, and on a thread for the others once all are done. The copy of a
    pending task would lose its exception."""
    pending = weakref.WeakSet(task for task in tasks if task.status == PENDING)
    remaining = itertools.count(len(pending) - 1, -1)

    def retain_rest() -> None:
        # The client may have closed, or the dataset may be gone.
        with contextlib.suppress(StarlingError):
            retain(session, list(pending), prefix)

    def note_done() -> None:
        if not next(remaining):
            threading.Thread(target=retain_rest, name="starling-dataset", daemon=True).start()

    retain(session, [task for task in tasks if task not in pending], prefix)
    for task in pending:
        task.when_done(note_done)


def retain(session: Session, tasks: Sequence[Task], prefix: str) -> bool:
    """Makes tasks from a dataset refer to copies of their outputs, which outlive it. Returns false if any was not
    ready in time. The name of their share begins with `prefix`."""
    is_complete = _wait(tasks, _RETAIN_SECONDS)
    if not (finished := [task for task in tasks if task.status == FINISHED]):
        return is_complete
    name = create(session, finished, f"{prefix}.{uuid.uuid4().hex}")
    try:
        copies = open_tasks(session, name, len(finished)) or []
        _wait(copies, _RETAIN_SECONDS)
        if not copies or any(copy.status != FINISHED for copy in copies):
            return False
        for task in finished:
            task._has_stale_completion = True
        return _bind(session, name, finished) and is_complete
    finally:
        unlink(session, name)


def _bind(session: Session, name: str, tasks: Sequence[Task]) -> bool:
    """Makes the tasks refer to the share's outputs. The cluster then reports their completion."""
    for task in tasks:
        task.dataset = name
    return bool(_rpc(session, "open", name=name, tasks=[task.number for task in tasks]))


def _wait(tasks: Sequence[Task], timeout: float, flags: int | None = 0) -> bool:
    time_left = deadline(timeout)
    with contextlib.suppress(TimeoutError):
        for task in tasks:
            task.wait(time_left(), flags)
        return True
    return False


def _rpc(session: Session, operation: str, **details: Any) -> Any:
    return session.rpc_in_slot("share", request={operation: details})
