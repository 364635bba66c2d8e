"""The threads that run the tasks of a process, once several may have begun at the same time."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from typing import Final, TypeAlias

from starling import errors
from starling._worker import heap
from starling._worker.prefetch import ReceivedCall

_IDLE_SECONDS_MAX: Final = 5.0
"""Libraries keep connections for each thread, so an idle one is worth keeping for a while."""
_RESERVED_CALLS: Final = 256
"""Borrowing the main thread costs so many tasks about as much as one wait that does not overlap."""

_Work: TypeAlias = ReceivedCall | Callable[[], None]
_Inbox: TypeAlias = "queue.SimpleQueue[_Work | None]"
"""A thread's queue, which holds at most one call. `None` ends the main thread."""


class CallThreads:
    """Gives each call to the main thread if that is idle, or else to the thread that was used last, or to a new one."""

    def __init__(self, run: Callable[[ReceivedCall], None]) -> None:
        self._run = run
        self._lock = threading.Lock()
        self._main_inbox: _Inbox = queue.SimpleQueue()
        self._inboxes = {threading.main_thread(): self._main_inbox}
        self._idle: list[_Inbox] = []
        self._reserved_calls: int | None = None

    def reserve_main_thread(self) -> None:
        """The next calls go to other threads, which borrow the main thread."""
        with self._lock:
            self._reserved_calls = _RESERVED_CALLS

    def offer_to_main_thread(self, function: Callable[[], None]) -> bool:
        """False if that thread is busy."""
        with self._lock:
            if self._main_inbox not in self._idle:
                return False
            self._idle.remove(self._main_inbox)
            self._main_inbox.put(function)
            return True

    def submit(self, call: ReceivedCall) -> None:
        with self._lock:
            inbox = self._choose_idle()
            if inbox is not None:
                self._idle.remove(inbox)
            else:
                inbox = queue.SimpleQueue()
                thread = threading.Thread(target=self._serve, args=(inbox,), name="starling-task", daemon=True)
                self._inboxes[thread] = inbox
                thread.start()
            inbox.put(call)

    def _choose_idle(self) -> _Inbox | None:
        if self._reserved_calls:
            self._reserved_calls -= 1
        elif len(self._idle) == len(self._inboxes):
            self._reserved_calls = None
        if self._reserved_calls is None and self._main_inbox in self._idle:
            return self._main_inbox
        return next((inbox for inbox in reversed(self._idle) if inbox is not self._main_inbox), None)

    def mark_idle(self) -> None:
        """A thread calls this before it reports its task's outcome, which the next call may follow at once."""
        with self._lock:
            inbox = self._inboxes[threading.current_thread()]
            if inbox not in self._idle and inbox.empty():
                self._idle.append(inbox)

    def serve_on_main_thread(self) -> None:
        """Returns after :meth:`close`."""
        self._serve(self._main_inbox)

    def close(self) -> None:
        self._main_inbox.put(None)

    def _serve(self, inbox: _Inbox) -> None:
        while True:
            # An exception that was meant for a cancelled task may come too late for it.
            with contextlib.suppress(errors.FutureCancelledError):
                self.mark_idle()
                call = self._next_call(inbox)
                if call is None:
                    return
                if callable(call):
                    call()
                else:
                    self._run(call)
                # It may hold shared memory.
                del call

    def _next_call(self, inbox: _Inbox) -> _Work | None:
        with contextlib.suppress(queue.Empty):
            return inbox.get(timeout=heap.IDLE_SECONDS)
        if inbox is self._main_inbox or self._idle[-1:] == [inbox]:
            heap.release_freed_memory()
        if inbox is not self._main_inbox:
            with contextlib.suppress(queue.Empty):
                return inbox.get(timeout=_IDLE_SECONDS_MAX)
            with self._lock:
                if inbox.empty():
                    self._idle.remove(inbox)
                    del self._inboxes[threading.current_thread()]
                    return None
        return inbox.get()
