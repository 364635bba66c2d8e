"""The client's record of a task: its status, its failure, and the fetches of its result.

All futures of a task share one `Task` object. When that object is garbage-collected, it tells the cluster to release
the result.
"""

from __future__ import annotations

import contextlib
import struct
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling import errors
from starling._core import origin_notes, seen_failures, task_context
from starling._core.kept_calls import KeptCall
from starling._core.latch import Latch
from starling._core.seen_failures import SeenFailure
from starling._protocol import error_format, exception_pickles, serialization, wire
from starling._protocol.wire import Buffer, Received

if TYPE_CHECKING:
    from starling._computations.live import LiveComputation
    from starling._core.session import Session

PENDING: Final = "pending"
FINISHED: Final = "finished"
ERROR: Final = "error"
CANCELLED: Final = "cancelled"
LOST: Final = "lost"

_FAILED: Final = struct.Struct("<BI")
_UNCUT_IS_LOST: Final = (
    "The uncut exception cannot be fetched: its worker has left, does not answer, or has dropped it for newer ones. "
    "Run the task again to get it."
)


class RaisedFailure(NamedTuple):
    """A failure whose exception has been built, kept for the task's graph. It does not keep the exception alive."""

    key: Any
    """The key of the task or step that failed first, if it is known."""
    has_killed_process: bool
    error_id: int
    note: str | None
    """The exception's note on its origin."""
    worker: str


class Failure:
    """The reason why a task has no result."""

    __slots__ = ("arrival", "key", "load_uncut", "pickled", "reason", "task", "text")

    def __init__(self, reason: int, text: str, pickled: bytes = b"") -> None:
        self.reason, self.text, self.pickled = reason, text, pickled
        self.arrival = next(seen_failures.clock)
        self.key: Any = None
        """The key of the task that has killed its workers, if that is the reason."""
        self.task: weakref.ref[Task] | None = None
        """Set if a function has raised, has timed out, or has killed its process."""
        self.load_uncut: Callable[[], bytes | None] | None = None
        """Set if `pickled` is truncated. Waits for the full error: see `large_errors.py`."""

    @classmethod
    def of(cls, body: bytes) -> Failure:
        reason, length = _FAILED.unpack_from(body)
        at = _FAILED.size + length
        return cls(reason, body[_FAILED.size : at].decode(errors="replace"), body[at:])

    @property
    def status(self) -> str:
        return {errors.CANCELLED: CANCELLED, errors.CLUSTER_LOST: LOST}.get(self.reason, ERROR)

    @property
    def has_killed_process(self) -> bool:
        return self.reason in (errors.WORKERS_LOST, errors.PROCESS_ENDED)

    @property
    def cause_key(self) -> Any:
        """The key of the task or step that failed first, if it is known."""
        return error_format.key_of(self.pickled) if self.key is None else self.key

    def exception(self, is_seen: bool = True) -> BaseException:
        """Builds a new exception object each time, since raising an exception changes it.

        With `is_seen`, the failure becomes the one that `Client.debug` takes.
        """
        uncut = self.load_uncut() if self.load_uncut else None
        error = error_format.unpack(self.reason, self.text, self.pickled, uncut_records=uncut)
        if self.load_uncut and uncut is None:
            exception_pickles.add_note(error, _UNCUT_IS_LOST)
        task_key = self.cause_key
        task = None if self.task is None else self.task()
        origins = () if task is None else task.origins
        note, worker = None, error_format.worker_of(self.pickled)
        if origins or isinstance(task_key, tuple) or isinstance(error, OSError):
            note = origin_notes.add_note(error, task_key, origins, worker=worker)
        if task is not None:
            task._session.last_raised = RaisedFailure(task_key, self.has_killed_process, id(error), note, worker)
            add_call_note(error, task_key, worker, task=task)
        if is_seen:
            other = SeenFailure(seen_failures.NOT_OF_FUNCTION)
            seen_failures.note(other if task is None else task.as_seen_failure(error))
        if self.key is not None and isinstance(error, errors.KilledWorker):
            error.task = self.key
        return error


def add_call_note(
    error: BaseException, key: Any, worker: str, task: Task | None = None, call: KeptCall | None = None
) -> None:
    """Adds a note with the arguments of the failed call: `call`, or else the one found from `task` and `key`."""
    # The notes of an exception that leaves a task reach the dashboard.
    if key is None or task_context.current_slot() is not None:
        return
    # Nothing may replace the user's exception, such as an import without a free file descriptor.
    with contextlib.suppress(Exception):
        from starling._core import call_notes

        if found := (call if task is None else call_notes.find_call(task, key)):
            call_notes.add_note(error, found, worker)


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
        "call",
        "code",
        "computations",
        "dataset",
        "failure",
        "fingerprint",
        "is_named",
        "is_stored",
        "key",
        "number",
        "origins",
        "owner",
        "serial",
        "sources",
        "status",
        "stored_inputs",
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
        self.computations: tuple[LiveComputation, ...] = ()
        """The computations that have returned a future of this task. Cleared once the task is done."""
        self.origins: tuple[origin_notes.Origins, ...] = ()
        """Describes the graphs whose failures this task would inherit. Cleared once the task has finished."""
        self.call: KeptCall | None = None
        """The arguments of `submit` or `map` that a note on a failure may show. Cleared once the task has finished."""
        self.is_stored = False
        """True for a value that the client has sent, and that the cluster cannot compute again."""
        self.stored_inputs: Sequence[Task] = ()
        """The call's inputs that have `is_stored`, kept for `Client.debug`. See `seen_failures.keep_inputs`."""
        self._session = session
        self.number = number
        """The number under which the cluster knows the task."""
        self.serial = number
        """The first `number`, which differs from the current one only after a placeholder has got its task."""
        self.key = key
        self.is_named = False
        """True if the user chose the key, so that it does not identify the value."""
        self.owner: int | None = None
        """The id of the thread whose scope owns the task. Cleared when the scope ends normally, or when another thread
        finds the task. See `scopes.py`."""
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
        if not session._is_forked and session._close_reason is None:
            session._connection.release(self.number)
            # The inner tasks of a graph are not listed, and are always released while they are pending.
            if self.status == PENDING and self.key in session._by_key:
                session.finishing.note_drop(self.key)
        session._by_number.pop(self.number, None)
        session._collected_keys.append(self.key)
        for computation in self.computations:
            computation.note_settled(self.serial, PENDING, None)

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
        done = Latch()
        self.when_done(done.set)
        if not self._session.wait_for(done, timeout, flags):
            raise self.timeout_error()

    def as_seen_failure(self, error: BaseException | None = None) -> SeenFailure:
        if self.failure is None or self.failure.task is None:
            arrival = None if self.failure is None else self.failure.arrival
            return SeenFailure(seen_failures.NOT_OF_FUNCTION, weakref.ref(self._session), arrival)
        return SeenFailure.of(self, error)

    def timeout_error(self) -> TimeoutError:
        seen_failures.note_other(seen_failures.TIMED_OUT)
        reason = self._session.no_python_reason or "it is still running, and you can wait again"
        return TimeoutError(f"{self.key} has not finished in time: {reason}")

    def wait_or_fail(self, failures: int) -> None:
        """Waits until the task is done, or the session's failure count exceeds `failures`."""
        session, wakeup = self._session, Latch()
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
            # In this order, Ctrl-C cannot leave a fetch without a request, which would take the next fetch's response.
            self._session._connection.put(wire.FETCH, self.number)
            self._fetches.append(fetch)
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
        # Notify the computations first, so that a thread that sees the new status also sees that they have ended.
        for computation in self.computations:
            computation.note_settled(self.serial, status, failure)
        self.computations = ()
        self.status, self._value, self.failure = status, value, failure
        if status != ERROR:
            self.call, self.stored_inputs = None, ()
        if failure is None:
            self.origins = ()
        else:
            self._session.failures += 1
            while self._session._failure_waiters:
                self._session._failure_waiters.pop().set()
        return callbacks


class Released(Task):
    """The stand-in that a future holds after releasing its task."""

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
        self.arrived: Latch | None = None
        if value is None and failure is None:
            self.arrived = Latch()

    def arrive(self, value: Received | None, failure: Failure | None) -> None:
        self.value, self.failure = value, failure
        assert self.arrived is not None
        self.arrived.set()

    def load(self, session: Session, timeout: float | None = None) -> Any:
        """Waits for the value."""
        pieces = self.pieces(session, timeout)
        try:
            return serialization.loads(pieces)
        except Exception:
            seen_failures.note_other("its task has finished, but the result cannot be loaded")
            raise

    def pieces(self, session: Session, timeout: float | None = None) -> list[Buffer]:
        """Waits for the serialized value: the pickle and its out-of-band buffers."""
        if self.arrived is not None and not session.wait_for(self.arrived, timeout):
            raise TimeoutError("the result has not arrived in time: request it again")
        if self.failure is not None:
            raise self.failure.exception()
        assert self.value is not None
        return wire.pieces_of(self.value)
