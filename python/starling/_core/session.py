"""The client side of a connection: task state, result fetches, and RPCs to the cluster.

One reader thread handles incoming frames. It runs the :meth:`Task.when_done` callbacks, which must not block.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import os
import queue
import re
import select
import struct
import sys
import threading
import warnings
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from starling import errors
from starling._code.sender import CodeSender
from starling._core.deferral import Deferrals
from starling._protocol import error_format, serialization, wire
from starling._protocol.call_format import Input, PickledCall, with_ticket
from starling._protocol.task_keys import TaskKeys, with_key, with_keys
from starling._protocol.wire import Buffer, Connection, Frame, Received, Value

PENDING: Final = "pending"
FINISHED: Final = "finished"
ERROR: Final = "error"
CANCELLED: Final = "cancelled"
LOST: Final = "lost"

_SUBMIT: Final = struct.Struct("<II")
_FAILED: Final = struct.Struct("<BI")
_COMPLETION_KINDS: Final = (wire.VALUE, wire.ENDED, wire.FAILED)
_TOKEN: Final = re.compile("(?![0-9]{12})[0-9a-f]{12}|[0-9]{15}")
"""Matches part of a hash, UUID or object id, but not a timestamp."""
_OUTSIDE_OF_TASKS: Final = contextlib.nullcontext()
_FIRE_AND_FORGET_BATCH_MAX: Final = 100_000
"""The maximum number of tasks per fire-and-forget request."""
_SCATTERED_MIN: Final = 1024 * 1024
"""The size from which a call's arguments are scattered to a worker, instead of passing through the scheduler."""


_sessions: weakref.WeakSet[Session] = weakref.WeakSet()


def has_token(key: Any) -> bool:
    """True if the key contains a hash or UUID, so that equal keys imply the same computation."""
    return _TOKEN.search(str(key)) is not None


def with_suffix(key: Any, suffix: str) -> Any:
    """Appends a suffix to the key's name. The keys of one collection still share a name."""
    return (with_suffix(key[0], suffix), *key[1:]) if type(key) is tuple and key else f"{key}-{suffix}"


def _show_warning(text: str) -> None:
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=1)
    except RuntimeWarning:
        # Warnings are configured as errors, but no caller could catch one on the reader thread.
        print(f"RuntimeWarning: {text}", file=sys.stderr)


class _Latch:
    """A faster `threading.Event`, for a single wait by a single thread."""

    __slots__ = ("_signals",)

    def __init__(self) -> None:
        self._signals: queue.SimpleQueue[bool] = queue.SimpleQueue()

    def set(self) -> None:
        self._signals.put(True)

    def is_set(self) -> bool:
        return not self._signals.empty()

    def wait(self, timeout: float | None) -> bool:
        try:
            return self._signals.get(timeout=timeout and max(timeout, 0))
        except queue.Empty:
            return False


class Failure:
    """The reason why a task has no result."""

    __slots__ = ("key", "pickled", "reason", "text")

    def __init__(self, reason: int, text: str, pickled: bytes = b"") -> None:
        self.reason, self.text, self.pickled = reason, text, pickled
        self.key: Any = None
        """The key of the task that has killed its workers, if that is the reason."""

    @classmethod
    def of(cls, body: bytes) -> Failure:
        reason, length = _FAILED.unpack_from(body)
        at = _FAILED.size + length
        return cls(reason, body[_FAILED.size : at].decode(errors="replace"), body[at:])

    @property
    def status(self) -> str:
        return {errors.CANCELLED: CANCELLED, errors.CLUSTER_LOST: LOST}.get(self.reason, ERROR)

    def exception(self) -> BaseException:
        """A new exception object each time, since raising one changes it."""
        error = error_format.unpack(self.reason, self.text, self.pickled)
        if self.key is not None and isinstance(error, errors.KilledWorker):
            error.task = self.key
        return error


class Task:
    """A task or scattered value of this client. The cluster keeps its output until this object is collected."""

    __slots__ = (
        "__weakref__",
        "_callbacks",
        "_fetches",
        "_has_stale_completion",
        "_session",
        "_successor",
        "_value",
        "code",
        "dataset",
        "failure",
        "fingerprint",
        "is_named",
        "key",
        "number",
        "serial",
        "sources",
        "status",
        "submission",
    )

    sources: object
    """For queries and their partitions: keeps alive the scattered tables that are needed to recompute them."""
    fingerprint: bytes | str | tuple[bytes, Any]
    """In a resumable job: what identifies the value across runs. See `_resume/fingerprints/hashing.py`."""
    dataset: str
    """For an output that was read from a dataset or share: its name on the cluster."""
    submission: Any
    """For a placeholder: what will submit its task. See `deferral.py`."""
    _successor: Task
    """The newer task with the same key, if any. Graphs that contain a future of this task resolve to the successor."""

    def __init__(self, session: Session, number: int, key: Any) -> None:
        self._session = session
        self.number = number
        """The number under which the cluster knows the task."""
        self.serial = number
        """The first `number`, which differs from the current one only after a placeholder has got its task."""
        self.key = key
        self.is_named = False
        """True if the user chose the key, so that it does not identify the value."""
        self.status = PENDING
        self.failure: Failure | None = None
        self.code: Task | None = None
        """The holder of the user's modules that the task needs, and that its output may need."""
        # The result, if it was small enough to arrive inline with the completion message.
        self._value: Received | None = None
        self._callbacks: list[Callable[[], None]] | None = None
        self._fetches: deque[Fetch] | None = None
        # True from a cancellation until the cluster's completion message arrives, which is then ignored.
        self._has_stale_completion = False

    def __del__(self) -> None:
        # This can run at any time on any thread, so it must not take a lock.
        session = self._session
        session._by_number.pop(self.number, None)
        session._collected_keys.append(self.key)
        if not session._is_forked and session._close_reason is None:
            session._connection.release(self.number)

    @property
    def is_sent(self) -> bool:
        """False for a placeholder, which the cluster does not know yet."""
        return not self._session.deferrals.is_unsent(self)

    def when_done(self, callback: Callable[[], None]) -> None:
        """Calls `callback` when the task is done: immediately, or later on the reader thread."""
        with self._session._lock:
            if self.status == PENDING:
                if self._callbacks is None:
                    self._callbacks = []
                self._callbacks.append(callback)
                return
        callback()

    def wait(self, timeout: float | None = None, flags: int | None = 0) -> None:
        """Waits until the task is done. For `flags`, see :meth:`Session.wait_for`."""
        if self.status != PENDING:
            return
        done = _Latch()
        self.when_done(done.set)
        if not self._session.wait_for(done, timeout, flags):
            raise TimeoutError(f"{self.key} has not finished in time: it is still running, and you can wait again")

    def wait_or_fail(self, failures: int) -> None:
        """Waits until the task is done, or the session's failure count exceeds `failures`."""
        session, wakeup = self._session, threading.Event()
        with session._lock:
            if session.failures != failures:
                return
            session._failure_waiters.add(wakeup)
        try:
            self.when_done(wakeup.set)
            session.wait_for(wakeup)
        finally:
            with session._lock:
                session._failure_waiters.discard(wakeup)

    def fetch(self) -> Fetch:
        """Requests the result of a task that is done."""
        if self._value is not None or self.failure is not None:
            return Fetch(self._value, self.failure)
        fetch = Fetch()
        with self._session._lock:
            if self.status == LOST:
                return Fetch(None, self.failure)
            if self._fetches is None:
                self._fetches = deque()
            self._fetches.append(fetch)
            self._session._connection.put(wire.FETCH, self.number)
        self._session._connection.wake()
        return fetch

    def _handle_completion(self, value: Received | None, failure: Failure | None) -> Sequence[Callable[[], None]]:
        """Handles a completion message or a fetch response. Locking and return value are as for :meth:`_set_done`."""
        if self._fetches and (value is not None or failure is not None):
            self._fetches.popleft().arrive(value, failure)
            return ()
        if self._has_stale_completion:
            self._has_stale_completion = False
            return ()
        return self._set_done(failure.status if failure else FINISHED, value, failure)

    def _set_done(self, status: str, value: Received | None, failure: Failure | None) -> Sequence[Callable[[], None]]:
        """Records the final state, with the session's lock held. Returns the callbacks to run after unlocking."""
        callbacks, self._callbacks = self._callbacks or (), None
        self.status, self._value, self.failure = status, value, failure
        if failure is not None:
            self._session.failures += 1
            while self._session._failure_waiters:
                self._session._failure_waiters.pop().set()
        return callbacks


class Released(Task):
    """The placeholder that a future holds after releasing its task."""

    __slots__ = ()

    def __init__(self, task: Task) -> None:
        super().__init__(task._session, task.number, task.key)
        self.serial = task.serial
        self.status, self.failure = CANCELLED, Failure(errors.CANCELLED, f"{task.key} was released: submit it again")

    def __del__(self) -> None:
        """Releases nothing, since other futures may still hold the task."""


class Fetch:
    """An in-flight request for a result."""

    __slots__ = ("arrived", "failure", "value")

    def __init__(self, value: Received | None = None, failure: Failure | None = None) -> None:
        self.value, self.failure = value, failure
        self.arrived: threading.Event | None = None
        if value is None and failure is None:
            self.arrived = threading.Event()

    def arrive(self, value: Received | None, failure: Failure | None) -> None:
        self.value, self.failure = value, failure
        assert self.arrived is not None
        self.arrived.set()

    def load(self, session: Session, timeout: float | None = None) -> Any:
        """Waits for the value."""
        return serialization.loads(self.pieces(session, timeout))

    def pieces(self, session: Session, timeout: float | None = None) -> list[Buffer]:
        """Waits for the serialized value: the pickle and its out-of-band buffers."""
        if self.arrived is not None and not session.wait_for(self.arrived, timeout):
            raise TimeoutError("the result has not arrived in time: request it again")
        if self.failure is not None:
            raise self.failure.exception()
        assert self.value is not None
        return wire.pieces_of(self.value)


class RpcRequest:
    """An RPC to the cluster. Request and response are JSON."""

    __slots__ = (
        "_body",
        "_details",
        "_failure",
        "_is_too_large",
        "_name",
        "_number",
        "_on_late_response",
        "_session",
        "_undo",
        "arrived",
        "on_arrival",
        "runs_to_completion",
    )

    def __init__(self, session: Session, name: str, details: dict[str, Any]) -> None:
        self._session, self._name, self._details = session, name, details
        self._number = next(session._numbers)
        self.arrived = threading.Event()
        self._body: bytes | None = None
        self._failure: Failure | None = None
        self._on_late_response: Callable[[Any], None] | None = None
        self._undo: Callable[[], None] | None = None
        self._is_too_large = False
        self.runs_to_completion = False
        """True if :meth:`cancel` must let the request run to completion on the cluster."""
        self.on_arrival: Callable[[], None] | None = None
        """Called with the session's lock held when the response arrives. Must be set before :meth:`send`."""

    def send(self) -> RpcRequest:
        """Sends the request without waiting."""
        session = self._session
        session.check()
        with session._lock:
            if session._close_reason is not None:
                raise session._close_reason.exception()
            session._pending_requests[self._number] = self
            body = json.dumps({"ask": self._name, **self._details}).encode()
            session._connection.put(wire.ASK, self._number, body)
        session._connection.wake()
        return self

    def send_and_wait(self, timeout: float | None = None, flags: int | None = wire.NOT_FOR_TASKS) -> Any:
        """Sends the request, and waits for the response. For `flags`, see :meth:`Session.wait_for`."""
        self.send()
        if not self._session.wait_for(self.arrived, timeout, flags):
            raise TimeoutError(f"the cluster has not answered {self._name!r} after {timeout} s")
        return self.result()

    def result(self) -> Any:
        """Returns the response, which must have arrived, or raises its error."""
        if self._failure is not None:
            raise self._failure.exception()
        result = json.loads(self._body or b"{}")
        if "error" in result:
            raise errors.StarlingError(result["error"])
        return result.get("ok")

    def cancel(self, on_late_response: Callable[[Any], None] = lambda response: None) -> None:
        """Cancels the request after the caller was interrupted. A response that arrived, or still arrives, is passed to
        `on_late_response`, which may run on the reader thread and must not block."""
        with self._session._lock:
            self._on_late_response = on_late_response
            is_open = self._number in self._session._pending_requests
        if not is_open:
            self._settle_abandoned()
        elif not self.runs_to_completion:
            # The response will be empty, even if the request took effect.
            self._undo = None
            self._session._connection.put(wire.CANCEL, self._number)
            self._session._connection.wake()

    def if_refused(self, undo: Callable[[], None], is_too_large: bool) -> RpcRequest:
        """Registers `undo`, which runs if the request definitely had no effect, even if nobody is waiting any more. It
        must not block. An error response proves that only for an oversized request."""
        self._undo, self._is_too_large = undo, is_too_large
        return self

    def _arrive(self, body: bytes | None, failure: Failure | None = None) -> None:
        """Stores the response, with the session's lock held."""
        self._body, self._failure = body, failure
        self.arrived.set()
        if self.on_arrival is not None:
            self.on_arrival()

    def _settle_abandoned(self) -> None:
        """Hands over a response that arrived after :meth:`cancel`, and rolls back a refused request."""
        if self._undo is not None and (self._is_too_large or json.loads(self._body or b"{}") == {"ok": None}):
            self._undo()
        if self._on_late_response is not None and self._body is not None:
            response = json.loads(self._body).get("ok")
            if response is not None:
                self._on_late_response(response)


class Session:
    """The tasks of a client and its connection to the cluster."""

    def __init__(self, connection: Connection, first_number: int = 1) -> None:
        self._connection = connection
        self._lock = threading.Lock()
        self._numbers = itertools.count(first_number)
        self._by_number: dict[int, weakref.ref[Task]] = {}
        # Modified only under the lock. Finalizers cannot take it, so they queue keys for removal in `_collected_keys`.
        self._by_key: dict[Any, weakref.ref[Task]] = {}
        self._collected_keys: deque[Any] = deque()
        self._pending_requests: dict[int, RpcRequest] = {}
        # The event that each blocked thread is waiting for, by thread id.
        self._awaited: dict[int, threading.Event | _Latch] = {}
        # Tasks with a lower number were created before the last cancellation.
        self._last_cancellation = 0
        self._cancelled_results: weakref.WeakSet[Task] = weakref.WeakSet()
        self.failures = 0
        """The number of times that a task has failed or was cancelled."""
        self._failure_waiters: set[threading.Event] = set()
        self._close_reason: Failure | None = None
        self._is_forked = False
        self.before_waiting: Callable[[int], Callable[[], None] | None] | None = None
        """In a worker process: reports to the node that a task is blocked, in a `wire.WAITS` frame with these flags.
        Returns a callback that reports that it has resumed."""
        self.has_submitted = False
        """True once the client has submitted a call."""
        # Unfinished fire-and-forget tasks, kept alive so that they can be found by key.
        self._fired: set[Task] = set()
        self.has_fired = False
        """True once the client has tasks that outlive it."""
        self.no_sql_reason: str | None = None
        """Why the `starling` binary cannot run queries, with advice. `None` if it can, or did not report."""
        self.keys = TaskKeys()
        self.deferrals = Deferrals(self)
        # A task that is about to fail, the number of the dependency that has killed its workers, and its key.
        self._cause: tuple[int, int, Any] = (0, 0, None)
        self.code = CodeSender()
        self.output_handlers: set[Callable[[], None]] = set()
        """One call for each topic on which tasks have printed, warned or logged since the last :meth:`show_output`."""
        connection.start_writer()
        _sessions.add(self)

    # Submitting.

    def submit(
        self,
        key: Any,
        call: PickledCall,
        options: bytes = b"",
        is_silent: bool = False,
        is_listed: bool = True,
        ticket: bytes | None = None,
    ) -> Task:
        """Submits a call without waiting. With `is_listed`, :meth:`find` can look it up by key. A ticket asks
        the worker to save the result in a journal."""
        if self.deferrals.unsent and self._has_placeholder(call[1]):
            return self._buffer_call(key, call, options, is_silent, is_listed, ticket)
        pieces, inputs = self.prepare_call(key, call, options, ticket)
        self.has_submitted = True
        prefix = _SUBMIT.pack(len(options), len(inputs)) + options
        if inputs:
            prefix += self._numbers_of(inputs)
        task = self.new_task(key)
        if inputs and self.code.has_holders:
            task.code = self.code.holder_among(inputs)
        self.keys.recent.append((task.number, key))
        self._connection.send(*wire.value_frame(wire.SUBMIT, task.number, pieces, is_silent * wire.SILENT, prefix))
        # Register the key last, or Ctrl-C could leave behind a task that was never sent.
        if is_listed:
            self.name(key, task)
        return task

    def _has_placeholder(self, inputs: Sequence[Any]) -> bool:
        return any(map(self.deferrals.is_unsent, inputs))

    def _buffer_call(
        self, key: Any, call: PickledCall, options: bytes, is_silent: bool, is_listed: bool, ticket: bytes | None
    ) -> Task:
        # The buffers may belong to the program's arrays.
        copy: Any = [bytes(piece) for piece in call[0]], list(call[1])

        def send() -> Task:
            task = self.submit(key, copy, options, is_silent, is_listed=False, ticket=ticket)
            # The cluster did not know this dependent when one of its finished inputs was cancelled.
            if any(it.status == CANCELLED and it in self._cancelled_results for it in uncancelled):
                self.cancel([task])
            return task

        uncancelled = [task for task in copy[1] if task.status != CANCELLED]
        task = self.deferrals.buffer(key, copy[1], send, sum(map(len, copy[0])))
        if is_listed:
            self.name(key, task)
        return task

    def take_over(self, placeholder: Task, task: Task) -> Sequence[Callable[[], None]]:
        """Gives a placeholder the number and state of a task, which must not be used afterwards. Returns the callbacks
        to run."""
        with self._lock:
            placeholder.number, task.number = task.number, placeholder.number
            self._by_number[placeholder.number] = weakref.ref(placeholder)
            self._by_number.pop(task.number, None)
            placeholder.code, placeholder._has_stale_completion = task.code, task._has_stale_completion
            if hasattr(task, "sources"):
                placeholder.sources = task.sources
            placeholder._callbacks = [*(placeholder._callbacks or ()), *(task._callbacks or ())]
            return () if task.status == PENDING else placeholder._set_done(task.status, task._value, task.failure)

    def fail_placeholder(self, placeholder: Task, problem: str) -> Sequence[Callable[[], None]]:
        """Returns the callbacks to run."""
        failure = Failure(errors.CLUSTER_LOST, f"{placeholder.key} could not be submitted: {problem}")
        with self._lock:
            return placeholder._set_done(failure.status, None, failure) if placeholder.status == PENDING else ()

    def submit_input_set(self, key: Any, members: Sequence[Task]) -> Task:
        """Submits an input set, which never runs or finishes. `call_format.pickle_shuffle_read` takes it."""
        if self.deferrals.unsent and self._has_placeholder(members):
            return self.deferrals.buffer(key, members, functools.partial(self.submit_input_set, key, members))
        options = b'{"is_input_set": true}'
        prefix = _SUBMIT.pack(len(options), len(members)) + options + self._numbers_of(members)
        # A shuffle read needs the modules of the writes to load their parts.
        code = self.code.holder_for(self, [], members)
        task = self.new_task(key)
        task.code = code
        self._connection.send(*wire.value_frame(wire.SUBMIT, task.number, [], wire.SILENT, prefix))
        return task

    def prepare_call(
        self, key: Any, call: PickledCall, options: bytes = b"", ticket: bytes | None = None
    ) -> PickledCall:
        """Returns the call as :meth:`submit` would send it, for callers that must keep all of its inputs alive."""
        pieces, inputs = self.code.attach(self, call) if self.code.is_needed() else call
        if ticket is not None:
            pieces = [with_ticket(pieces[0], ticket), *pieces[1:]]
        if pieces:
            pieces = with_key(pieces, key, options, self.keys.are_sent)
        if sum(map(len, pieces)) >= _SCATTERED_MIN:
            # The scheduler accepts only small calls, so scatter this one as the task's last input.
            return [], [*inputs, self.store(f"call-{key}", pieces)]
        return pieces, inputs

    def submit_all(
        self, head: Buffer, inputs: Sequence[Input], options: bytes, keys: list[str], tails: Sequence[bytes]
    ) -> list[Task]:
        """Submits many small calls in one frame. Each call is a single buffer: `head` followed by its tail."""
        if not keys:
            return []
        self.has_submitted = True
        prefix = _SUBMIT.pack(len(options), len(inputs)) + options + self._numbers_of(inputs)
        numbers = list(itertools.islice(self._numbers, len(keys)))
        tasks = [Task(self, number, key) for number, key in zip(numbers, keys, strict=True)]
        if (holder := self.code.holder_among(inputs)) is not None:
            for task in tasks:
                task.code = holder
        references = list(map(weakref.ref, tasks))
        with self._lock:
            self._by_number.update(zip(numbers, references, strict=True))
            if self._close_reason is not None:
                for task in tasks:
                    task._set_done(self._close_reason.status, None, self._close_reason)
        self.keys.recent.extend(zip(numbers, keys, strict=True))
        pieces = [wire.pack_numbers(numbers), head, *with_keys(tails, keys, options, self.keys.are_sent)]
        self._connection.send(*wire.value_frame(wire.SUBMIT_ALL, 0, pieces, 0, prefix))
        with self._lock:
            self._prune_keys()
            self._by_key.update(zip(keys, references, strict=True))
        return tasks

    def _numbers_of(self, inputs: Sequence[Input]) -> bytes:
        self.check_inputs(inputs)
        if self.deferrals.unsent:
            self.deferrals.submit_now(inputs)  # type: ignore[arg-type]
        return wire.pack_numbers([dependency.number for dependency in inputs])

    def check_inputs(self, inputs: Sequence[Input]) -> None:
        """Raises an error unless all the tasks belong to this session and are not released."""
        for dependency in inputs:
            if dependency._session is not self:
                raise ValueError(f"{dependency.key} is a future of another client: get its result and pass that")
            if type(dependency) is Released:
                raise errors.FutureCancelledError(f"{dependency.key} was released: submit it again")

    def scatter(self, key: Any, pieces: Sequence[Buffer], options: bytes = b"", is_listed: bool = True) -> Task:
        """Puts a serialized value on workers without waiting."""
        task = self.store(key, pieces, options)
        task.code = self.code.holder_for(self, pieces)
        if is_listed:
            self.name(key, task)
        return task

    def store(self, key: Any, pieces: Sequence[Buffer], options: bytes = b"") -> Task:
        """Scatters unlisted buffers that need no modules."""
        task = self.new_task(key)
        prefix = _SUBMIT.pack(len(options), 0) + options
        self._connection.send(*wire.value_frame(wire.SCATTER, task.number, pieces, 0, prefix))
        return task

    def send_ahead(self, key: Any, pieces: Sequence[Buffer]) -> Task:
        """Scatters an unlisted value as an input of tasks that are about to be submitted."""
        return self.scatter(key, pieces, is_listed=False)

    def request(self, kind: int, key: Any, pieces: Sequence[Buffer], prefix: bytes = b"") -> Task:
        """Sends a request whose response is a value that is not stored on any worker."""
        task = self.new_task(key)
        self._connection.send(*wire.value_frame(kind, task.number, pieces, 0, prefix))
        return task

    def run_on(self, key: Any, call: PickledCall, options: Mapping[str, Any]) -> Task:
        """Sends a call straight to the worker that the options name, without waiting."""
        (pieces, inputs), encoded = call, json.dumps(options).encode()
        prefix = _SUBMIT.pack(len(encoded), len(inputs)) + encoded + self._numbers_of(inputs)
        return self.request(wire.RUN_ON, key, pieces, prefix)

    def invoke(self, actor: str, kept_as: str | None, pieces: Sequence[Buffer]) -> Task:
        """Sends a method call to an actor, without waiting. `kept_as` is the dataset of a named actor."""
        options = json.dumps({"actor": actor, "kept_as": kept_as}).encode()
        return self.request(wire.INVOKE, f"the call of {actor}", pieces, _SUBMIT.pack(len(options), 0) + options)

    def query(self, query: bytes) -> Task:
        """Starts a query without waiting. Its result is one buffer with the rows, empty if they stay on the workers."""
        task = self.new_task("query")
        self._connection.put(wire.QUERY, task.number, query)
        self._connection.wake()
        return task

    def new_task(self, key: Any) -> Task:
        """Allocates a task with a new number, which the cluster does not know yet."""
        self.check()
        task = Task(self, next(self._numbers), key)
        with self._lock:
            self._by_number[task.number] = weakref.ref(task)
            if self._close_reason is not None:
                task._set_done(self._close_reason.status, None, self._close_reason)
            if self._collected_keys:
                self._prune_keys()
        return task

    def failed(self, key: Any, failure: Failure) -> Task:
        """Creates a task that has already failed locally."""
        task = self.new_task(key)
        with self._lock:
            task._set_done(ERROR, None, failure)
        return task

    def cancelled_by(self, key: Any, inputs: Sequence[Any]) -> Task | None:
        """A cancelled placeholder for a task, if one of its inputs was cancelled after it had finished. The cluster
        would run that task, since it still has the input."""
        for task in inputs if self._cancelled_results else ():
            if task.status == CANCELLED and task in self._cancelled_results:
                placeholder = Released(Task(self, next(self._numbers), key))
                placeholder.failure = task.failure
                self._cancelled_results.add(placeholder)
                return placeholder
        return None

    def name(self, key: Any, task: Task) -> None:
        """Registers the task under this key for :meth:`find`."""
        with self._lock:
            if key in self._by_key and (previous := self.find(key)) and previous.serial < task.serial:
                previous._successor = task
            self._by_key[key] = weakref.ref(task)

    def is_taken(self, key: Any, task: Task | None = None) -> bool:
        """True if another task uses this key. Dask graphs refer to futures by key, so it must not be reassigned."""
        return self.find(key) not in (None, task)

    def _prune_keys(self) -> None:
        """Removes the keys of garbage-collected tasks, with the lock held."""
        by_key, collected = self._by_key, self._collected_keys
        while collected:
            reference = by_key.get(key := collected.popleft())
            if reference is not None and reference() is None:
                del by_key[key]

    def find(self, key: Any) -> Task | None:
        """The task of this key, if a future of it exists. Cancelled tasks do not count."""
        reference = self._by_key.get(key)
        task = None if reference is None else reference()
        return None if task is None or task.status in (CANCELLED, LOST) else task

    def find_all(self, keys: Iterable[Any]) -> dict[Any, Task]:
        """The tasks that :meth:`find` finds for these keys."""
        return {key: task for key in keys if key in self._by_key and (task := self.find(key))}

    def may_fail(self, task: Task) -> bool:
        """True if the task has failed, or may be about to because a dependency was cancelled."""
        return task.status == ERROR or (task.status == PENDING and task.serial < self._last_cancellation)

    def usable(self, tasks: Mapping[Any, Task]) -> dict[Any, Task]:
        """Filters for the tasks whose output is on some worker, or is still expected."""
        if tasks and (deferral := self.deferrals.current()):
            # Later tasks may wait for the deferral's own.
            tasks = {key: task for key, task in tasks.items() if task.serial < deferral.first_serial}
        finished = [task.number for task in tasks.values() if task.status == FINISHED]
        lost = set(finished)
        if finished:
            locations = RpcRequest(self, "who_has", {"tasks": finished}).send_and_wait(flags=None)
            lost -= {number for number, holders in locations if holders}
        return {key: task for key, task in tasks.items() if task.number not in lost and not self.may_fail(task)}

    def listed(self) -> dict[Any, Task]:
        """The tasks that :meth:`find` finds, by their keys."""
        with self._lock:
            keys = list(self._by_key)
        return self.find_all(keys)

    def tasks_from(self, dataset: str) -> list[Task]:
        """The tasks that were read from this dataset."""
        with self._lock:
            tasks = self._tasks()
        return [task for task in tasks if getattr(task, "dataset", None) == dataset]

    def cancel(self, tasks: Sequence[Task]) -> None:
        """Cancels tasks and their dependents, without waiting."""
        self.deferrals.submit_now(tasks, is_cancellation=True)
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            self._last_cancellation = next(self._numbers)
            for task in tasks:
                self._connection.put(wire.CANCEL, task.number)
                task._has_stale_completion |= task.status == PENDING
                if task.status == FINISHED:
                    self._cancelled_results.add(task)
                if task.status != LOST:
                    callbacks += task._set_done(CANCELLED, None, Failure(errors.CANCELLED, f"{task.key} was cancelled"))
        self._connection.wake()
        for callback in callbacks:
            callback()

    def retry(self, tasks: Sequence[Task]) -> None:
        """Reruns tasks that are done."""
        tasks = [task for task in tasks if not isinstance(task, Released)]
        with self._lock:
            for task in tasks:
                task.status, task._value, task.failure = PENDING, None, None
        self.rpc("retry", tasks=[task.number for task in tasks])

    def fire_and_forget(self, tasks: Sequence[Task]) -> None:
        """Makes the cluster run tasks to completion. Returns once that no longer depends on this process."""
        self.deferrals.submit_now(tasks)
        tasks = [task for task in tasks if task.status == PENDING]
        for task in tasks:
            self._fired.add(task)
            task.when_done(functools.partial(self._fired.discard, task))
        numbers = [task.number for task in tasks]
        for start in range(0, len(numbers), _FIRE_AND_FORGET_BATCH_MAX):
            self.has_fired = True
            RpcRequest(self, "fire_and_forget", {"tasks": numbers[start : start + _FIRE_AND_FORGET_BATCH_MAX]}).send()
        if numbers:
            self._connection.wait_until_written()

    def restart(self, timeout: float | None) -> None:
        """Cancels all tasks, and makes the cluster restart its Python processes."""
        with self._lock:
            tasks = self._tasks()
        self.deferrals.submit_now(tasks, is_cancellation=True)
        self.rpc("restart", timeout)
        self.code.note_restart()
        failure = Failure(errors.CANCELLED, "the task was dropped by a restart: submit it again")
        with self._lock:
            callbacks = [callback for task in tasks for callback in task._set_done(CANCELLED, None, failure)]
        for callback in callbacks:
            callback()

    def _tasks(self) -> list[Task]:
        """All tasks. The lock is held, but finalizers may remove some meanwhile."""
        return [task for reference in list(self._by_number.values()) if (task := reference()) is not None]

    # RPCs and waiting.

    def rpc(self, method: str, timeout: float | None = None, /, **details: Any) -> Any:
        """Sends an RPC to the cluster, and waits for the response."""
        return RpcRequest(self, method, details).send_and_wait(timeout)

    def wait_for(self, event: threading.Event | _Latch, timeout: float | None = None, flags: int | None = 0) -> bool:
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
                return event.wait(timeout)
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

    def handle(self, frames: Sequence[Frame]) -> None:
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
                    callbacks += task._handle_completion(value, failure)
                elif kind == wire.ANSWER and task is not None:
                    cause = json.loads(body)["cause"]
                    self._cause = number, cause, self._cause[2] if cause == self._cause[1] else self._key_of(cause)
                elif kind == wire.ANSWER and (request := self._pending_requests.pop(number, None)):
                    request._arrive(body)
                    callbacks.append(request._settle_abandoned)
                elif kind == wire.WARNING:
                    callbacks.append(functools.partial(_show_warning, body.decode(errors="replace")))
                elif descriptor >= 0:
                    os.close(descriptor)
        for callback in callbacks:
            callback()

    def _failure_of(self, task: Task, body: bytes) -> Failure:
        failure = Failure.of(body)
        if failure.reason in (errors.WORKERS_LOST, errors.PROCESS_ENDED):
            dependent, _, key = self._cause
            failure.key = key if dependent == task.number and key is not None else task.key
        return failure

    def _key_of(self, number: int) -> Any:
        """The key of a task that has a future or is recent, or else `None`."""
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

    def _forked(self) -> None:
        """In a forked child: closes this copy of the socket, which belongs to the parent."""
        self._is_forked = True
        self._connection.forget()


def _after_fork() -> None:
    for session in list(_sessions):
        session._forked()


os.register_at_fork(after_in_child=_after_fork)
