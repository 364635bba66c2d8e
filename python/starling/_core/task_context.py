"""The slot, worker and running tasks of this process.

Client code must know whether it runs inside a task, but cannot import the worker's layer. So worker code registers that
state here.

A slot is a process or thread that runs one task at a time for a worker.
"""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from starling._core import thread_context
from starling._protocol import main_thread

if TYPE_CHECKING:
    from starling._worker.slot import Slot, Worker

OBSERVE_VARIABLE: Final = "STARLING_OBSERVE_FILES"
"""Set for the workers of a resumable job, so that they observe what the user's modules read from the start."""
TOOLS_VARIABLE: Final = "STARLING_TOOLS"
"""Set for the workers of a local cluster whose program runs under coverage.py or debugpy. See `_tools`."""
after_each_task: Final[list[Callable[[], None]]] = []
"""The callbacks that coverage.py or debugpy needs after each task."""
functions_by_thread: Final[dict[int, Callable[..., Any]]] = {}
"""The function of each running task."""
client_threads: Final[set[int]] = set()
"""The threads whose tasks have used a client, a queue, a variable or an event. Such tasks are never resumed."""
paused_threads: Final[set[int]] = set()
"""The threads whose tasks wait for an object store, or for their turn to compute."""
requesting_thread: Final[contextvars.ContextVar[int | None]] = contextvars.ContextVar("requesting_thread", default=None)
"""The thread of the task that has made the current request of a known reader or writer, on whichever thread it runs."""
on_behalf_of: Final[contextvars.ContextVar[int]] = contextvars.ContextVar("on_behalf_of")
"""In a thread that waits on behalf of a task: the thread of that task."""
process_slot: Slot | None = None
"""Set in a process that a node has started to run tasks."""
is_forked = False
"""True in a process that a task has forked."""


def current_slot() -> Slot | None:
    """This thread's slot, or else this process's."""
    return thread_context.slot.get() or process_slot


def note_client_use() -> None:
    """Adds the task on this thread, if any, to `client_threads`."""
    if (thread := main_thread.task_thread()) in functions_by_thread:
        client_threads.add(thread)


@contextlib.contextmanager
def ignoring_client_use() -> Iterator[None]:
    """Keeps the block from counting as a use of the client, for code that only asks whether there is a client."""
    has_used = (thread := main_thread.task_thread()) in client_threads
    try:
        yield
    finally:
        if not has_used:
            client_threads.discard(thread)


def is_waiting_for_tasks() -> bool:
    """True if the slot of this process is ready, and no task runs."""
    return process_slot is not None and not functions_by_thread


def get_worker() -> Worker:
    """Returns the :class:`Worker` that is running this task. Raises `ValueError` outside a task.

    Examples
    --------
    >>> client.submit(lambda: get_worker().name).result()
    'worker-...'
    """
    if (thread_worker := thread_context.worker.get()) is not None:
        return thread_worker.info
    if process_slot is None:
        raise ValueError("no task runs here: call get_worker in a task")
    return process_slot.worker
