"""A client's side of a connection: its tasks, their ends, and questions to the cluster.

One thread reads the connection. It is the one that runs the callbacks of :meth:`Task.when_done`, which must not block.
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
from starling._protocol import error_format, serialization, wire
from starling._protocol.call_format import Input, PickledCall
from starling._protocol.task_keys import TaskKeys, with_key
from starling._protocol.wire import Buffer, Connection, Frame, Received, Value

PENDING: Final = "pending"
FINISHED: Final = "finished"
ERROR: Final = "error"
CANCELLED: Final = "cancelled"
LOST: Final = "lost"

_SUBMIT: Final = struct.Struct("<II")
_FAILED: Final = struct.Struct("<BI")
_ENDS: Final = (wire.VALUE, wire.ENDED, wire.FAILED)
_TOKEN: Final = re.compile("(?![0-9]{12})[0-9a-f]{12}|[0-9]{15}")
"""A piece of a hash, of a UUID or of an object's id, and not a date with its time."""
_OUTSIDE_OF_TASKS: Final = contextlib.nullcontext()
_FIRED_MAX: Final = 100_000
"""The largest number of tasks in one request to fire and forget."""
_SCATTERED_MIN: Final = 1024 * 1024
"""From this size on, a call's arguments go to a worker by themselves, and not through the scheduler."""


_sessions: weakref.WeakSet[Session] = weakref.WeakSet()


def has_token(key: Any) -> bool:
    """True if the key has a hash or UUID, so that all tasks of this key do the same."""
    return _TOKEN.search(str(key)) is not None


def with_suffix(key: Any, suffix: str) -> Any:
    """The key with a longer name. The keys of one collection keep a common one."""
    return (with_suffix(key[0], suffix), *key[1:]) if type(key) is tuple and key else f"{key}-{suffix}"


def _show_warning(text: str) -> None:
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=1)
    except RuntimeWarning:
        # The program has made warnings errors, but no caller could catch one on the thread that reads.
        print(f"RuntimeWarning: {text}", file=sys.stderr)


class _Latch:
    """As `threading.Event` for one wait of one thread, in a fraction of its time."""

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

    __slots__ = ("pickled", "reason", "text")

    def __init__(self, reason: int, text: str, pickled: bytes = b"") -> None:
        self.reason, self.text, self.pickled = reason, text, pickled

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
        return error_format.unpack(self.reason, self.text, self.pickled)


class Task:
    """A task or scattered value of this client. The cluster keeps the output until this object is gone."""

    __slots__ = (
        "__weakref__",
        "_callbacks",
        "_fetches",
        "_has_stale_end",
        "_session",
        "_successor",
        "_value",
        "failure",
        "is_named",
        "key",
        "number",
        "sources",
        "status",
    )

    sources: object
    """Set for queries and their partitions: what keeps the scattered tables that they may be computed from again."""
    _successor: Task
    """The task that has taken over the key, if one has. Graphs with a future of this one find that."""

    def __init__(self, session: Session, number: int, key: Any) -> None:
        self._session = session
        self.number = number
        self.key = key
        self.is_named = False
        """True if the key says nothing about the value, since the program has chosen it."""
        self.status = PENDING
        self.failure: Failure | None = None
        # The value if it was small enough to come with the news of its end.
        self._value: Received | None = None
        self._callbacks: list[Callable[[], None]] | None = None
        self._fetches: deque[Fetch] | None = None
        # True from a cancellation until the cluster reports the end, which is known here by then.
        self._has_stale_end = False

    def __del__(self) -> None:
        # This runs at any moment and on any thread, so that it must take no lock.
        session = self._session
        session._by_number.pop(self.number, None)
        session._gone.append(self.key)
        if not session._is_forked and session._over is None:
            session._connection.release(self.number)

    def when_done(self, callback: Callable[[], None]) -> None:
        """Calls `callback` once the task has ended: at once, or later on the thread that reads."""
        with self._session._lock:
            if self.status == PENDING:
                if self._callbacks is None:
                    self._callbacks = []
                self._callbacks.append(callback)
                return
        callback()

    def wait(self, timeout: float | None = None, flags: int | None = 0) -> None:
        """Waits until the task has ended. `flags` are those of :meth:`Session.wait_for`."""
        if self.status != PENDING:
            return
        ended = _Latch()
        self.when_done(ended.set)
        if not self._session.wait_for(ended, timeout, flags):
            raise TimeoutError(f"{self.key} has not ended in time: it continues, and you can wait again")

    def wait_or_fail(self, failures: int) -> None:
        """Waits until the task has ended, or until the session has more than so many failures."""
        session, news = self._session, threading.Event()
        with session._lock:
            if session.failures != failures:
                return
            session._wait_for_failure.add(news)
        try:
            self.when_done(news.set)
            session.wait_for(news)
        finally:
            with session._lock:
                session._wait_for_failure.discard(news)

    def fetch(self) -> Fetch:
        """Asks for the value. The task has ended."""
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

    def _take(self, value: Received | None, failure: Failure | None) -> Sequence[Callable[[], None]]:
        """Takes news of the end, or the answer to a fetch. The lock and the result are as with :meth:`_end`."""
        if self._fetches and (value is not None or failure is not None):
            self._fetches.popleft().arrive(value, failure)
            return ()
        if self._has_stale_end:
            self._has_stale_end = False
            return ()
        return self._end(failure.status if failure else FINISHED, value, failure)

    def _end(self, status: str, value: Received | None, failure: Failure | None) -> Sequence[Callable[[], None]]:
        """Records the end. The session's lock is held. Returns the callbacks to run without it."""
        callbacks, self._callbacks = self._callbacks or (), None
        self.status, self._value, self.failure = status, value, failure
        if failure is not None:
            self._session.failures += 1
            while self._session._wait_for_failure:
                self._session._wait_for_failure.pop().set()
        return callbacks


class Released(Task):
    """What a future has in place of a task that it has let go."""

    __slots__ = ()

    def __init__(self, task: Task) -> None:
        super().__init__(task._session, task.number, task.key)
        self.status, self.failure = CANCELLED, Failure(errors.CANCELLED, f"{task.key} was released: submit it again")

    def __del__(self) -> None:
        """Other futures may still have the task."""


class Fetch:
    """A value or an answer on its way."""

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
        """Waits for the pieces of the value."""
        if self.arrived is not None and not session.wait_for(self.arrived, timeout):
            raise TimeoutError("the result has not arrived in time: ask for it again")
        if self.failure is not None:
            raise self.failure.exception()
        assert self.value is not None
        return wire.pieces_of(self.value)


class Question:
    """A question to the cluster, and its answer. Both are JSON."""

    __slots__ = (
        "_body",
        "_details",
        "_failure",
        "_give_back",
        "_is_too_large",
        "_name",
        "_number",
        "_session",
        "_undo",
        "arrived",
        "on_arrival",
        "runs_to_end",
    )

    def __init__(self, session: Session, name: str, details: dict[str, Any]) -> None:
        self._session, self._name, self._details = session, name, details
        self._number = next(session._numbers)
        self.arrived = threading.Event()
        self._body: bytes | None = None
        self._failure: Failure | None = None
        self._give_back: Callable[[Any], None] | None = None
        self._undo: Callable[[], None] | None = None
        self._is_too_large = False
        self.runs_to_end = False
        """True if :meth:`withdraw` lets the cluster go on."""
        self.on_arrival: Callable[[], None] | None = None
        """Is called with the session's lock when the answer has come. It is set before the question is asked."""

    def ask(self) -> Question:
        """Asks, and does not wait."""
        session = self._session
        session.check()
        with session._lock:
            if session._over is not None:
                raise session._over.exception()
            session._asked[self._number] = self
            body = json.dumps({"ask": self._name, **self._details}).encode()
            session._connection.put(wire.ASK, self._number, body)
        session._connection.wake()
        return self

    def answer(self, timeout: float | None = None, flags: int | None = wire.NOT_FOR_TASKS) -> Any:
        """Asks, and waits for the answer. `flags` are those of :meth:`Session.wait_for`."""
        self.ask()
        if not self._session.wait_for(self.arrived, timeout, flags):
            raise TimeoutError(f"the cluster has not answered {self._name!r} after {timeout} s")
        return self.told()

    def told(self) -> Any:
        """The answer, which has come."""
        if self._failure is not None:
            raise self._failure.exception()
        told = json.loads(self._body or b"{}")
        if "error" in told:
            raise errors.StarlingError(told["error"])
        return told.get("ok")

    def withdraw(self, give_back: Callable[[Any], None] = lambda answer: None) -> None:
        """Ends the wait in the cluster, too, after the caller was interrupted. An answer that has come or still comes
        goes to `give_back`, perhaps on the thread that reads, so that it must not block."""
        with self._session._lock:
            self._give_back = give_back
            is_open = self._number in self._session._asked
        if not is_open:
            self._return()
        elif not self.runs_to_end:
            # The answer will be empty, also if the request has had its effect.
            self._undo = None
            self._session._connection.put(wire.CANCEL, self._number)
            self._session._connection.wake()

    def if_refused(self, undo: Callable[[], None], is_too_large: bool) -> Question:
        """Has `undo` called if the request has certainly had no effect, also if nobody waits for it any more. It must
        not block. An error proves that only for a request that is too large."""
        self._undo, self._is_too_large = undo, is_too_large
        return self

    def _arrive(self, body: bytes | None, failure: Failure | None = None) -> None:
        """Takes the answer. The session's lock is held."""
        self._body, self._failure = body, failure
        self.arrived.set()
        if self.on_arrival is not None:
            self.on_arrival()

    def _return(self) -> None:
        """Gives back what came too late, if anything did, and undoes the preparations of a refused request."""
        if self._undo is not None and (self._is_too_large or json.loads(self._body or b"{}") == {"ok": None}):
            self._undo()
        if self._give_back is not None and self._body is not None:
            answer = json.loads(self._body).get("ok")
            if answer is not None:
                self._give_back(answer)


class Session:
    """The tasks of a client and its connection to the cluster."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._lock = threading.Lock()
        self._numbers = itertools.count(1)
        self._by_number: dict[int, weakref.ref[Task]] = {}
        # Changed only with the lock. Finalizers, which cannot take it, leave the keys to remove in `_gone`.
        self._by_key: dict[Any, weakref.ref[Task]] = {}
        self._gone: deque[Any] = deque()
        self._asked: dict[int, Question] = {}
        # The events for which threads wait, by the threads.
        self._awaited: dict[int, threading.Event | _Latch] = {}
        # A number between those of the tasks before the last cancellation and those after it.
        self._last_cancellation = 0
        self.failures = 0
        """The number of times that a task has failed or was cancelled."""
        self._wait_for_failure: set[threading.Event] = set()
        self._over: Failure | None = None
        self._is_forked = False
        self.before_waiting: Callable[[int], Callable[[], None] | None] | None = None
        """In a slot: tells the node that a task waits, by a WAITS with these flags. Returns what tells it that the task
        goes on."""
        self.has_submitted = False
        """True once the client has submitted a call."""
        # The unfinished fire-and-forget tasks, which stay to be found by their keys.
        self._fired: set[Task] = set()
        self.has_fired = False
        """True once the client has tasks that outlive it."""
        self.no_sql_reason: str | None = None
        """Why the program cannot run queries, and what to do about it. None if it can, or has not said."""
        self.keys = TaskKeys()
        connection.start_writer()
        _sessions.add(self)

    # Submitting.

    def submit(
        self, key: Any, call: PickledCall, options: bytes = b"", is_silent: bool = False, is_listed: bool = True
    ) -> Task:
        """Submits a call without waiting. If it is listed, :meth:`find` finds it."""
        pieces, inputs = self.prepare_call(key, call)
        self.has_submitted = True
        before = _SUBMIT.pack(len(options), len(inputs)) + options
        if inputs:
            before += self._numbers_of(inputs)
        task = self.new_task(key)
        self.keys.recent.append((task.number, key))
        self._connection.send(*wire.value_frame(wire.SUBMIT, task.number, pieces, is_silent * wire.SILENT, before))
        # Only now, or Ctrl-C could leave a task to be found that was never sent.
        if is_listed:
            self.name(key, task)
        return task

    def prepare_call(self, key: Any, call: PickledCall) -> PickledCall:
        """The call as :meth:`submit` sends it, for a caller that has to keep all of its inputs."""
        pieces, inputs = call
        if self.keys.are_sent and pieces:
            pieces = [with_key(pieces[0], key), *pieces[1:]]
        if sum(map(len, pieces)) >= _SCATTERED_MIN:
            # The scheduler takes only small calls. This one becomes the task's last input.
            return [], [*inputs, self.send_ahead(f"call-{key}", pieces)]
        return pieces, inputs

    def submit_all(
        self, head: Buffer, inputs: Sequence[Input], options: bytes, keys: Sequence[Any], tails: Sequence[bytes]
    ) -> list[Task]:
        """As :meth:`submit` for small calls. Each has one piece, which consists of `head` and its tail."""
        if not keys:
            return []
        self.has_submitted = True
        before = _SUBMIT.pack(len(options), len(inputs)) + options + self._numbers_of(inputs)
        numbers = list(itertools.islice(self._numbers, len(keys)))
        tasks = [Task(self, number, key) for number, key in zip(numbers, keys, strict=True)]
        references = list(map(weakref.ref, tasks))
        with self._lock:
            self._by_number.update(zip(numbers, references, strict=True))
            if self._over is not None:
                for task in tasks:
                    task._end(self._over.status, None, self._over)
        self.keys.recent.extend(zip(numbers, keys, strict=True))
        if self.keys.are_sent:
            tails = list(map(with_key, tails, keys))
        pieces = [wire.pack_numbers(numbers), head, *tails]
        self._connection.send(*wire.value_frame(wire.SUBMIT_ALL, 0, pieces, 0, before))
        with self._lock:
            self._forget_gone()
            self._by_key.update(zip(keys, references, strict=True))
        return tasks

    def _numbers_of(self, inputs: Sequence[Input]) -> bytes:
        self.check_inputs(inputs)
        return wire.pack_numbers([place.number for place in inputs])

    def check_inputs(self, inputs: Sequence[Input]) -> None:
        """Raises an error unless this session has all these tasks."""
        for place in inputs:
            if place._session is not self:
                raise ValueError(f"{place.key} is a future of another client: get its result and pass that")
            if type(place) is Released:
                raise errors.FutureCancelledError(f"{place.key} was released: submit it again")

    def scatter(self, key: Any, pieces: Sequence[Buffer], options: bytes = b"", is_listed: bool = True) -> Task:
        """Puts a value on workers without waiting."""
        task = self.new_task(key)
        before = _SUBMIT.pack(len(options), 0) + options
        self._connection.send(*wire.value_frame(wire.SCATTER, task.number, pieces, 0, before))
        if is_listed:
            self.name(key, task)
        return task

    def send_ahead(self, key: Any, pieces: Sequence[Buffer]) -> Task:
        """Scatters a value for tasks to come."""
        return self.scatter(key, pieces, is_listed=False)

    def request(self, kind: int, key: Any, pieces: Sequence[Buffer], before: bytes = b"") -> Task:
        """Sends a request that a value answers, which no worker keeps."""
        task = self.new_task(key)
        self._connection.send(*wire.value_frame(kind, task.number, pieces, 0, before))
        return task

    def run_on(self, key: Any, call: PickledCall, options: Mapping[str, Any]) -> Task:
        """Sends a call straight to the worker that the options name, without waiting."""
        (pieces, inputs), encoded = call, json.dumps(options).encode()
        before = _SUBMIT.pack(len(encoded), len(inputs)) + encoded + self._numbers_of(inputs)
        return self.request(wire.RUN_ON, key, pieces, before)

    def invoke(self, actor: str, kept_as: str | None, pieces: Sequence[Buffer]) -> Task:
        """Sends a call to the actor of this name, without waiting. `kept_as` is the data set of a named one."""
        options = json.dumps({"actor": actor, "kept_as": kept_as}).encode()
        return self.request(wire.INVOKE, f"the call of {actor}", pieces, _SUBMIT.pack(len(options), 0) + options)

    def query(self, query: bytes) -> Task:
        """Runs a query without waiting. Its value has one piece: the rows, or nothing if they stay on workers."""
        task = self.new_task("query")
        self._connection.put(wire.QUERY, task.number, query)
        self._connection.wake()
        return task

    def new_task(self, key: Any) -> Task:
        """A task with a new number, of which the cluster has not heard yet."""
        self.check()
        task = Task(self, next(self._numbers), key)
        with self._lock:
            self._by_number[task.number] = weakref.ref(task)
            if self._over is not None:
                task._end(self._over.status, None, self._over)
            if self._gone:
                self._forget_gone()
        return task

    def failed(self, key: Any, failure: Failure) -> Task:
        """A task that has failed before the cluster heard of it."""
        task = self.new_task(key)
        with self._lock:
            task._end(ERROR, None, failure)
        return task

    def name(self, key: Any, task: Task) -> None:
        """Lets :meth:`find` find the task by this key."""
        with self._lock:
            if key in self._by_key and (before := self.find(key)) and before.number < task.number:
                before._successor = task
            self._by_key[key] = weakref.ref(task)

    def is_taken(self, key: Any, task: Task | None = None) -> bool:
        """True if futures of another task have this key. Dask's graphs find them by it, so it has to stay theirs."""
        return self.find(key) not in (None, task)

    def _forget_gone(self) -> None:
        """Removes the keys of the tasks that are gone. The lock is held."""
        by_key, gone = self._by_key, self._gone
        while gone:
            reference = by_key.get(key := gone.popleft())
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
        """True if the task has failed, or may be about to, since one that it needs was cancelled."""
        return task.status == ERROR or (task.status == PENDING and task.number < self._last_cancellation)

    def usable(self, tasks: Mapping[Any, Task]) -> dict[Any, Task]:
        """Those of the tasks that have an output on some worker, or can be expected to make one."""
        finished = [task.number for task in tasks.values() if task.status == FINISHED]
        lost = set(finished)
        if finished:
            held = Question(self, "who_has", {"tasks": finished}).answer(flags=None)
            lost -= {number for number, holders in held if holders}
        return {key: task for key, task in tasks.items() if task.number not in lost and not self.may_fail(task)}

    def listed(self) -> dict[Any, Task]:
        """The tasks that :meth:`find` finds, by their keys."""
        with self._lock:
            keys = list(self._by_key)
        return self.find_all(keys)

    def cancel(self, tasks: Sequence[Task]) -> None:
        """Cancels tasks and all that need them. Does not wait."""
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            self._last_cancellation = next(self._numbers)
            for task in tasks:
                self._connection.put(wire.CANCEL, task.number)
                task._has_stale_end |= task.status == PENDING
                if task.status != LOST:
                    callbacks += task._end(CANCELLED, None, Failure(errors.CANCELLED, f"{task.key} was cancelled"))
        self._connection.wake()
        for callback in callbacks:
            callback()

    def retry(self, tasks: Sequence[Task]) -> None:
        """Runs ended tasks again."""
        tasks = [task for task in tasks if not isinstance(task, Released)]
        with self._lock:
            for task in tasks:
                task.status, task._value, task.failure = PENDING, None, None
        self.ask("retry", tasks=[task.number for task in tasks])

    def fire_and_forget(self, tasks: Sequence[Task]) -> None:
        """Has the cluster run tasks to their end. Returns once that no longer depends on this process."""
        tasks = [task for task in tasks if task.status == PENDING]
        for task in tasks:
            self._fired.add(task)
            task.when_done(functools.partial(self._fired.discard, task))
        numbers = [task.number for task in tasks]
        for start in range(0, len(numbers), _FIRED_MAX):
            self.has_fired = True
            Question(self, "fire_and_forget", {"tasks": numbers[start : start + _FIRED_MAX]}).ask()
        if numbers:
            self._connection.wait_until_written()

    def restart(self, timeout: float | None) -> None:
        """Has the cluster drop all tasks, which then count as cancelled, and replace its processes."""
        with self._lock:
            tasks = self._tasks()
        self.ask("restart", timeout)
        failure = Failure(errors.CANCELLED, "the task was dropped by a restart: submit it again")
        with self._lock:
            callbacks = [callback for task in tasks for callback in task._end(CANCELLED, None, failure)]
        for callback in callbacks:
            callback()

    def _tasks(self) -> list[Task]:
        """All tasks. The lock is held, but finalizers may remove some meanwhile."""
        return [task for reference in list(self._by_number.values()) if (task := reference()) is not None]

    # Asking.

    def ask(self, question: str, timeout: float | None = None, /, **details: Any) -> Any:
        """Asks the cluster, and waits for the answer."""
        return Question(self, question, details).answer(timeout)

    def wait_for(self, event: threading.Event | _Latch, timeout: float | None = None, flags: int | None = 0) -> bool:
        """Waits for an event that this session's reader sets. A task that waits lets another one run meanwhile, as far
        as the `flags` of a WAITS allow; with `None` not at all."""
        if event.is_set():
            return True
        thread = threading.get_ident()
        self.check()
        with self.waiting(flags) if self.before_waiting else _OUTSIDE_OF_TASKS:
            self._awaited[thread] = event
            try:
                return event.wait(timeout)
            finally:
                self._awaited.pop(thread, None)
                self._connection.has_waited = True

    def interrupt(self, thread: int) -> None:
        """Ends the wait of a thread in which an exception is to be raised, which it would notice only afterwards."""
        if event := self._awaited.get(thread):
            event.set()

    @contextlib.contextmanager
    def waiting(self, flags: int | None = 0) -> Iterator[None]:
        """Tells the node that this task waits inside of the block."""
        self.check()
        goes_on = self.before_waiting(flags) if self.before_waiting and flags is not None else None
        try:
            yield
        finally:
            if goes_on:
                goes_on()

    # Reading.

    def read(self) -> None:
        """Reads until the connection ends."""
        text = "the process that connects to the cluster has ended: create a new Client"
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
        """Takes frames for clients, and passes over all others."""
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            for kind, _, number, body, descriptor in frames:
                reference = self._by_number.get(number)
                task = None if reference is None else reference()
                if kind == wire.VALUES:
                    self._take_values(body, callbacks)
                elif task is not None and kind in _ENDS:
                    value = Value(body, descriptor) if kind == wire.VALUE else None
                    callbacks += task._take(value, Failure.of(body) if kind == wire.FAILED else None)
                elif kind == wire.ANSWER and (question := self._asked.pop(number, None)):
                    question._arrive(body)
                    callbacks.append(question._return)
                elif kind == wire.WARNING:
                    callbacks.append(functools.partial(_show_warning, body.decode(errors="replace")))
                elif descriptor >= 0:
                    os.close(descriptor)
        for callback in callbacks:
            callback()

    def _take_values(self, body: bytes, callbacks: list[Callable[[], None]]) -> None:
        """Takes a VALUES, and adds the callbacks to run. The lock is held."""
        numbers, *values = wire.split(body)
        for reference, value in zip(map(self._by_number.get, wire.numbers_of(numbers)), values, strict=True):
            if reference is not None and (task := reference()) is not None:
                callbacks += task._take(value, None)

    def lose(self, text: str) -> None:
        """Ends the session: whatever has not ended fails with this text."""
        failure = Failure(errors.CLUSTER_LOST, text)
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            if self._over is not None:
                return
            self._over = failure
            while self._asked:
                self._asked.popitem()[1]._arrive(None, failure)
            fetches: list[Fetch] = []
            for task in self._tasks():
                fetches += task._fetches or ()
                task._fetches = None
                if task.status == PENDING or (task.status == FINISHED and task._value is None):
                    callbacks += task._end(LOST, None, failure)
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
        return self._over is not None

    def _forked(self) -> None:
        """In a forked child: lets go of the socket, which belongs to the parent."""
        self._is_forked = True
        self._connection.forget()


def _after_fork() -> None:
    for session in list(_sessions):
        session._forked()


os.register_at_fork(after_in_child=_after_fork)
