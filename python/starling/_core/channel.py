"""`Channel`: the client's end of a connection. It dispatches incoming frames, and lets threads wait for them.

Any number of threads may share a client, so one reader thread handles all frames, and wakes the threads that wait for
them. The reader thread also runs the :meth:`Task.when_done` callbacks, which therefore must not block.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import os
import select
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from starling import errors
from starling._core import computation_context, seen_failures
from starling._core.background_warnings import show_warning
from starling._core.deferral import Deferrals
from starling._core.finishing_calls import FinishingCalls
from starling._core.large_errors import LargeErrors
from starling._core.latch import Latch
from starling._core.rpc_request import RpcRequest
from starling._core.task import FINISHED, LOST, PENDING, Failure, Fetch, RaisedFailure, Task
from starling._protocol import error_format, wire
from starling._protocol.task_keys import TaskKeys
from starling._protocol.wire import Connection, ReceivedFrame, Value

_COMPLETION_KINDS: Final = (wire.VALUE, wire.ENDED, wire.FAILED)
_OUTSIDE_OF_TASKS: Final = contextlib.nullcontext()
_channels: Final[weakref.WeakSet[Channel]] = weakref.WeakSet()


class Channel:
    """The base class of `Session`."""

    deferrals: Deferrals
    large_errors: LargeErrors
    finishing: FinishingCalls

    def __init__(self, connection: Connection, first_number: int) -> None:
        self._connection = connection
        self._lock = threading.Lock()
        self._numbers = itertools.count(first_number)
        self._by_number: dict[int, weakref.ref[Task]] = {}
        self._pending_requests: dict[int, RpcRequest] = {}
        # The event that each blocked thread is waiting for, by thread id.
        self._awaited: dict[int, threading.Event | Latch] = {}
        self.failures = 0
        """The number of times that a task has failed or was cancelled."""
        self.last_raised: RaisedFailure | None = None
        self.last_answers: dict[str, bytes] = {}
        """The latest response to each request in `rpc_request.REMEMBERED`."""
        self.has_futures_of_writes = False
        """True once the user has received futures of a Dask graph that contains a known write."""
        self._failure_waiters: set[Latch] = set()
        self._close_reason: Failure | None = None
        self._is_forked = False
        self.before_waiting: Callable[[int], Callable[[], None] | None] | None = None
        """In a worker process: reports to the node that a task is blocked, in a `wire.WAITS` frame with these flags.
        Returns a callback that reports that it has resumed."""
        self.keys = TaskKeys()
        # The latest cause that the cluster has reported: the number of a task that is about to fail, and the number and
        # key of the dependency that killed its workers. The key is reused for further dependents.
        self._cause: tuple[int, int, Any] = (0, 0, None)
        self.output_handlers: set[Callable[[], None]] = set()
        """One call for each topic on which tasks have printed, warned or logged since the last :meth:`show_output`."""
        connection.start_writer()
        _channels.add(self)

    def _tasks(self) -> list[Task]:
        """Returns all live tasks. The caller holds the lock, but finalizers may still remove tasks meanwhile."""
        return [task for reference in list(self._by_number.values()) if (task := reference()) is not None]

    # RPCs and waiting.

    def rpc(self, method: str, timeout: float | None = None, /, **details: Any) -> Any:
        """Sends an RPC to the cluster, and waits for the response."""
        return RpcRequest(self, method, details).send_and_wait(timeout)

    def rpc_in_slot(self, method: str, timeout: float | None = None, /, **details: Any) -> Any:
        """Like :meth:`rpc`, but a calling task keeps its slot."""
        return RpcRequest(self, method, details).send_and_wait(timeout, flags=None)

    def wait_for(self, event: threading.Event | Latch, timeout: float | None = None, flags: int | None = 0) -> bool:
        """Waits for an event set by the reader thread. A calling task yields its slot meanwhile, subject to the WAITS
        `flags`. With `None` it keeps the slot."""
        if event.is_set():
            return True
        thread = threading.get_ident()
        self.check()
        if deferral := self.deferrals.current():
            return deferral.wait(event, timeout)
        with self.waiting(flags) if self.before_waiting else _OUTSIDE_OF_TASKS:
            self._awaited[thread] = event
            try:
                bar = computation_context.bar.get()
                return event.wait(timeout) if bar is None else bar.wait(event, timeout)
            except KeyboardInterrupt:
                seen_failures.note_other(seen_failures.INTERRUPTED)
                raise
            finally:
                self._awaited.pop(thread, None)
                self._connection.has_waited = True

    def show_output(self) -> None:
        """Handles what tasks have printed, warned and logged so far. It blocks only if there was such output."""
        for handle in self.output_handlers.copy():
            self.output_handlers.discard(handle)
            handle()

    def interrupt(self, thread: int) -> None:
        """Wakes a blocked thread, so that it notices a pending asynchronous exception."""
        if event := self._awaited.get(thread):
            event.set()

    @contextlib.contextmanager
    def waiting(self, flags: int | None = 0) -> Iterator[None]:
        """Reports to the node that the calling task is blocked for the duration of the `with` block."""
        self.check()
        resume = self.before_waiting(flags) if self.before_waiting and flags is not None else None
        try:
            yield
        finally:
            if resume:
                resume()

    # Reading.

    def read(self) -> None:
        """Reads until the connection ends."""
        text = "the `starling client` subprocess has exited: create a new Client"
        # A thread that blocks in `recv` is also woken whenever the other side reads.
        readable = select.poll()
        try:
            readable.register(self._connection, select.POLLIN)
            while readable.poll() and (frames := self._connection.receive()):
                self.handle(frames)
        except (OSError, wire.ProtocolError) as error:
            text = f"the connection to the cluster broke: {error}"
        self.lose(text)

    def handle(self, frames: Sequence[ReceivedFrame]) -> None:
        """Dispatches the frames addressed to a client, and ignores all others."""
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            for kind, _, number, body, descriptor in frames:
                reference = self._by_number.get(number)
                task = None if reference is None else reference()
                if kind == wire.VALUES:
                    self._handle_values(body, callbacks)
                elif task is not None and kind in _COMPLETION_KINDS:
                    value = Value(body, descriptor) if kind == wire.VALUE else None
                    failure = self._failure_of(task, body) if kind == wire.FAILED else None
                    if failure is not None and self.finishing.may_follow_failure:
                        callbacks.append(self.finishing.note_failure())
                    callbacks += task._handle_completion(value, failure)
                elif kind == wire.ANSWER and task is not None:
                    cause = json.loads(body)["cause"]
                    self._cause = number, cause, self._cause[2] if cause == self._cause[1] else self._key_of(cause)
                elif kind == wire.ANSWER and (request := self._pending_requests.pop(number, None)):
                    request._arrive(body)
                    callbacks.append(request._settle_abandoned)
                elif kind == wire.WARNING:
                    callbacks.append(functools.partial(show_warning, body.decode(errors="replace")))
                elif descriptor >= 0:
                    os.close(descriptor)
        for callback in callbacks:
            callback()

    def _failure_of(self, task: Task, body: bytes) -> Failure:
        failure = Failure.of(body)
        if failure.reason in (errors.RAISED, errors.TIMED_OUT) or failure.has_killed_process:
            failure.task = weakref.ref(task)
        if failure.has_killed_process:
            dependent, _, key = self._cause
            failure.key = key if dependent == task.number and key is not None else task.key
        if location := error_format.location_of(failure.pickled):
            failure.load_uncut = self.large_errors.prefetch(location)
        return failure

    def _key_of(self, number: int) -> Any:
        """Returns the key of a task that has a future or was submitted recently, or else `None`."""
        task = reference() if (reference := self._by_number.get(number)) else None
        return dict(self.keys.recent.copy()).get(number) if task is None else task.key

    def _handle_values(self, body: bytes, callbacks: list[Callable[[], None]]) -> None:
        """Handles a VALUES frame, with the lock held. Appends the callbacks to run."""
        numbers, *values = wire.split(body)
        for reference, value in zip(map(self._by_number.get, wire.numbers_of(numbers)), values, strict=True):
            if reference is not None and (task := reference()) is not None:
                callbacks += task._handle_completion(value, None)

    def lose(self, text: str) -> None:
        """Closes the session, and fails all outstanding tasks and requests with this message."""
        failure = Failure(errors.CLUSTER_LOST, text)
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            if self._close_reason is not None:
                return
            self._close_reason = failure
            while self._pending_requests:
                self._pending_requests.popitem()[1]._arrive(None, failure)
            fetches: list[Fetch] = []
            for task in self._tasks():
                fetches += task._fetches or ()
                task._fetches = None
                if task.status == PENDING or (task.status == FINISHED and task._value is None):
                    callbacks += task._set_done(LOST, None, failure)
        self.finishing.wake()
        for fetch in fetches:
            fetch.arrive(None, failure)
        for callback in callbacks:
            callback()

    def check(self) -> None:
        """Raises an error if the connection cannot be used."""
        if self._is_forked:
            raise errors.ClusterLost(
                "this process was forked from the one that has the client: create a new Client here, or start the "
                "process with multiprocessing's 'spawn' method"
            )

    @property
    def is_over(self) -> bool:
        return self._close_reason is not None


def _after_fork() -> None:
    """In a forked child: closes its copies of the sockets, which belong to the parent."""
    for channel in list(_channels):
        channel._is_forked = True
        channel._connection.forget()


os.register_at_fork(after_in_child=_after_fork)
