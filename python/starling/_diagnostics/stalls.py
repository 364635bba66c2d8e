"""Warns of waits that cannot end until somebody changes the cluster, and says why.

A thread of each session looks at what has been pending for a while, so the many ways to wait need no code for it.
`crates/pyhost/src/stalls.rs` finds the reasons for tasks.
"""

from __future__ import annotations

import contextlib
import random
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling import errors
from starling._core.session import PENDING, Question, Session
from starling._core.task_context import functions_by_thread
from starling._protocol import error_format, event_format, task_keys

if TYPE_CHECKING:
    from starling.cluster import Cluster

_POLL_SECONDS: Final = 2.0
_IDLE_FACTOR: Final = 50
"""The pause after a look, in multiples of its CPU time. So a large graph is looked at less often."""
_CERTAIN_SECONDS: Final = 3.0
"""The time for which a stall has to last if nothing that is known could end it."""
_LIKELY_SECONDS: Final = 10.0
"""The same for one that another program may be about to end."""
_POSSIBLE_SECONDS: Final = 600.0
"""The same for one that a task without a slot may still end, since it may have seceded."""
_SAMPLE_SIZE: Final = 16
"""The number of pending tasks that are chosen at random for a look, besides the first and the last one."""
_WARNED_MAX: Final = 1000
"""The number of different warnings of a session. It gives no further ones."""
_SHARED_WAITS: Final = {
    "await_event": "the event {!r} is not set",
    "get_variable": "the variable {!r} has no value",
    "get": "the queue {!r} is empty",
    "put": "the queue {!r} is full",
}


class WorkersWait(Question):
    """A user's wait for workers that has no timeout."""

    __slots__ = ()


def workers_question(session: Session, count: int, timeout: object) -> Question:
    """The question that is answered once so many workers have joined."""
    return (WorkersWait if timeout is None else Question)(session, "wait_for_workers", {"count": count})


def watch(session: Session, cluster: Cluster | None = None) -> None:
    """Warns in this program until the session ends. `cluster` is the object that starts its workers, if it has one."""
    _Watcher(session, cluster, _warn).start()


def watch_for_tasks(session: Session) -> None:
    """As :func:`watch`, for the client of a worker's process. The warnings go to all programs."""

    def send(message: str) -> None:
        categories = [(errors.StallWarning.__module__, errors.StallWarning.__name__)]
        event = event_format.encode(
            {"message": f"in a task: {event_format.shorten(message)}", "categories": categories}
        )
        _ask(session, "topic", request={"log": {"topic": "warn", "message": event}})

    _Watcher(session, None, send).start()


def _warn(message: str) -> None:
    try:
        warnings.warn(message, errors.StallWarning, stacklevel=1)
    except errors.StallWarning:
        # The program turns warnings into exceptions, and would not see one on this thread.
        print(f"StallWarning: {message}", file=sys.stderr)


def _ask(session: Session, question: str, **details: Any) -> Any:
    # No task waits for this.
    return Question(session, question, details).answer(flags=None)


class _Stall(NamedTuple):
    cause: str
    """Equal for stalls that need only one warning."""
    message: str
    warned_after_seconds: float


class _Watcher:
    def __init__(self, session: Session, cluster: Cluster | None, warn: Callable[[str], None]) -> None:
        self._session, self._cluster, self._warn = session, cluster, warn
        self._since: dict[str, float] = {}
        """The time when each cause of the last look was first seen."""
        self._warned: set[str] = set()
        self._last_number = 0
        """The last task that was pending at the last look. Later ones have not waited yet."""
        self._suspects: list[int] = []
        self._random = random.Random()

    def start(self) -> None:
        threading.Thread(target=self._run, name="starling-stalls", daemon=True).start()

    def _run(self) -> None:
        pause = _POLL_SECONDS
        while len(self._warned) < _WARNED_MAX:
            time.sleep(pause)
            if self._session.is_over:
                return
            began = time.thread_time()
            # The cluster may be between two leaders. If it is lost, the waits fail by themselves.
            with contextlib.suppress(errors.StarlingError):
                self._report([*self._stalled_tasks(), *self._stalled_questions()])
            pause = max(_POLL_SECONDS, _IDLE_FACTOR * (time.thread_time() - began))

    def _report(self, stalls: list[_Stall]) -> None:
        now = time.monotonic()
        self._since = {stall.cause: self._since.get(stall.cause, now) for stall in stalls}
        for cause, message, delay in stalls:
            if cause not in self._warned and now - self._since[cause] >= delay:
                self._warned.add(cause)
                self._warn(message)

    def _stalled_tasks(self) -> Iterator[_Stall]:
        if not (keys := self._sample_pending()):
            return
        if not _ask(self._session, "workers"):
            if self._cluster is None or self._cluster._scaler.policy.maximum == 0:
                reason = f"the cluster has no worker: {self._advice()}"
                yield _Stall(reason, f"{next(iter(keys.values()))} waits, since {reason}", self._workers_delay())
            return
        stalls = _ask(self._session, "stalls", tasks=list(keys))
        self._suspects = list({stall["reason"]: stall["number"] for stall in stalls}.values())[:_SAMPLE_SIZE]
        for stall in stalls:
            subject = f"the task {stall['name']}" if stall["name"] else "a task"
            key, reason = keys[stall["number"]], stall["reason"]
            if stall["suspended"]:
                others, delay = self._describe_suspended(stall["suspended"])
                message = f"{key} may be in a deadlock, since {others}, and {subject} cannot start: {reason}"
            else:
                others, delay = "", _CERTAIN_SECONDS
                message = f"{key} cannot finish, since {subject} cannot start: {reason}"
            yield _Stall(others + reason, message.translate(error_format.CONTROL_ESCAPES), delay)

    def _describe_suspended(self, count: int) -> tuple[str, float]:
        """What is known of the tasks that have given up their slots, and the time until that is worth a warning.

        The cluster cannot tell a blocked task from a seceded one. A process can, for its own tasks.
        """
        if count == sum(thread in self._session._awaited for thread in list(functions_by_thread)):
            return "all tasks that have begun are waiting", _LIKELY_SECONDS
        return "all tasks that have begun are waiting or have seceded", _POSSIBLE_SECONDS

    def _sample_pending(self) -> dict[int, Any]:
        """The keys of some tasks that were pending at the last look, too, by their numbers."""
        tasks = (reference() for reference in list(self._session._by_number.values()))
        # A fetch waits for a finished task whose result is lost.
        awaited = (task for task in tasks if task and (task.status == PENDING or task._fetches))
        pending = {task.number: task.key for task in awaited if task.key is not task_keys.HIDDEN}
        old = [number for number in pending if number <= self._last_number]
        self._last_number = max(pending, default=0)
        chosen = [*self._suspects, *old[:1], *old[-1:], *self._random.sample(old, min(len(old), _SAMPLE_SIZE))]
        return {number: pending[number] for number in chosen if number in pending}

    def _stalled_questions(self) -> Iterator[_Stall]:
        questions = list(self._session._asked.values())
        for count in {question._details["count"] for question in questions if isinstance(question, WorkersWait)}:
            if self._cluster is None or self._cluster._planned_workers() < count:
                message = f"wait_for_workers({count}) has only {len(_ask(self._session, 'workers'))}: {self._advice()}"
                yield _Stall(message, message, self._workers_delay())
        states = set(filter(None, map(_awaited_state, questions)))
        if states and (idle := _ask(self._session, "is_idle")):
            others, delay = "no task is running", _LIKELY_SECONDS
            outlook = "only another client, thread or actor can end this wait"
            if idle["suspended"]:
                (others, delay), outlook = self._describe_suspended(idle["suspended"]), "this may be a deadlock"
            for state in states:
                yield _Stall(others + state, f"{state}, and {others}: {outlook}; give a timeout to limit it", delay)

    def _advice(self) -> str:
        if self._cluster is None:
            return "start workers with `starling --join ADDRESS`"
        return "the cluster is not starting any; call its scale or adapt"

    def _workers_delay(self) -> float:
        return _LIKELY_SECONDS if self._cluster is None else _CERTAIN_SECONDS


def _awaited_state(question: Question) -> str | None:
    """What holds up a question that waits for other clients and tasks without a timeout."""
    details = question._details
    if question._name == "acquire" and details["wait"] is None:
        return f"the {'lock' if details['leases'] is None else 'semaphore'} {details['name']!r} is taken"
    if question._name == "shared":
        ((kind, request),) = details["request"].items()
        if kind in _SHARED_WAITS and request["wait_ms"] is None:
            return _SHARED_WAITS[kind].format(request["name"])
    return None
