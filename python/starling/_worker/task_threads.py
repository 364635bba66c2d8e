"""Tracks which task started a thread, with `processes=False`.

Python does not record a thread's parent, and guessing would let the program's own threads free the slots of tasks. So
`threading.Thread.start` is wrapped while such a cluster is open. Threads started outside tasks are unaffected.
"""

from __future__ import annotations

import contextvars
import functools
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from starling._core import task_options, thread_context
from starling._dask_compat import patching

if TYPE_CHECKING:
    from starling._worker.threads import ThreadHost, ThreadSlot


class Origin(NamedTuple):
    """The task that has started a thread, directly or through other threads. It may have ended since."""

    slot: ThreadSlot
    task: int | None


origin: Final[contextvars.ContextVar[Origin | None]] = contextvars.ContextVar("thread_origin", default=None)
_lock: Final = threading.Lock()
_hosts: Final[set[ThreadHost]] = set()
_restore_start: Callable[[], bool] | None = None


def track(host: ThreadHost) -> None:
    """Records the origins of new threads, until :func:`untrack`."""
    global _restore_start
    with _lock:
        _hosts.add(host)
        if _restore_start is None:
            _restore_start = patching.replace_temporarily("thread_start", _with_origin)


def untrack(host: ThreadHost) -> None:
    """Removes the wrapper with the last cluster, unless a library has wrapped it in turn."""
    global _restore_start
    with _lock:
        _hosts.discard(host)
        if not _hosts and _restore_start is not None and _restore_start():
            _restore_start = None


def _with_origin(start: Callable[[threading.Thread], None]) -> Callable[[threading.Thread], None]:
    @functools.wraps(start)
    def start_with_origin(self: threading.Thread) -> None:
        _pass_on_origin(self)
        start(self)

    return start_with_origin


def _pass_on_origin(thread: threading.Thread) -> None:
    slot = thread_context.slot.get()
    if (found := origin.get() if slot is None else Origin(slot, slot.task)) is None:
        return
    run, priority = thread.run, task_options.base_priority.get()

    def run_for_task() -> None:
        # The closure refers to the thread, and that cycle would last until the garbage collector runs.
        vars(thread).pop("run", None)
        origin.set(found)
        task_options.base_priority.set(priority)
        run()

    vars(thread)["run"] = run_for_task
