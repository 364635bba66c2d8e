"""Stall detection: warns about waits that cannot finish unless the cluster changes, and gives the reason.

One thread per session polls for long-pending tasks and requests, so the blocking APIs need no code for this.
`crates/pyhost/src/stalls.rs` diagnoses the tasks.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling import errors
from starling._core.background_warnings import show_warning
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._core.task import PENDING
from starling._core.task_context import functions_by_thread
from starling._protocol import error_format, event_format, main_thread, task_keys

if TYPE_CHECKING:
    from starling.cluster import Cluster

_POLL_SECONDS: Final = 2.0
_IDLE_FACTOR: Final = 50
"""The pause after a poll, as a multiple of its CPU time, so that large graphs are polled less often."""
_CERTAIN_SECONDS: Final = 3.0
"""How long a stall must last before the warning, if nothing known could resolve it."""
_LIKELY_SECONDS: Final = 10.0
"""The warning delay for a stall that another program may be about to resolve."""
_POSSIBLE_SECONDS: Final = 600.0
"""The warning delay for a stall that a seceded task may still resolve."""
_SAMPLE_SIZE: Final = 16
"""The number of pending tasks sampled at random per poll, in addition to the first and the last."""
_WARNED_MAX: Final = 1000
"""The maximum number of distinct warnings per session."""
_SHARED_WAITS: Final = {
    "await_event": "the event {!r} is not set",
    "get_variable": "the variable {!r} has no value",
    "get": "the queue {!r} is empty",
    "put": "the queue {!r} is full",
}


class WorkersWait(RpcRequest):
    """A user's wait for workers that has no timeout."""

    __slots__ = ()


def workers_request(session: Session, count: int, timeout: object) -> RpcRequest:
    """The request that completes once `count` workers have joined."""
    return (WorkersWait if timeout is None else RpcRequest)(session, "wait_for_workers", {"count": count})


def watch(session: Session, cluster: Cluster | None = None, advice: str = "") -> None:
    """Starts warning about stalls until the session closes. `cluster` is the cluster manager, if there is one. Without
    one, `advice` may say how to get workers."""
    _Watcher(session, cluster, lambda message: show_warning(message, errors.StallWarning), advice).start()


def watch_for_tasks(session: Session) -> None:
    """Like :func:`watch`, for the client of a worker process. The warnings are sent to all clients."""

    def send(message: str) -> None:
        categories = [(errors.StallWarning.__module__, errors.StallWarning.__name__)]
        event = event_format.encode(
            {"message": f"in a task: {event_format.shorten(message)}", "categories": categories}
        )
        session.rpc_in_slot("topic", request={"log": {"topic": "warn", "message": event}})

    _Watcher(session, None, send).start()


class _Stall(NamedTuple):
    cause: str
    """The key by which warnings are deduplicated."""
    message: str
    warned_after_seconds: float


class _Watcher:
    def __init__(
        self, session: Session, cluster: Cluster | None, warn: Callable[[str], None], advice: str = ""
    ) -> None:
        self._session, self._cluster, self._warn, self._given_advice = session, cluster, warn, advice
        self._since: dict[str, float] = {}
        """When each cause found by the last poll was first seen."""
        self._warned: set[str] = set()
        self._last_number = 0
        """The highest task number pending at the last poll. Newer tasks have not waited long enough."""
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
            cpu_start = time.thread_time()
            # A leader election may be in progress. If the cluster is lost, the waits fail by themselves.
            with contextlib.suppress(errors.StarlingError):
                self._report([*self._stalled_tasks(), *self._stalled_requests()])
            pause = max(_POLL_SECONDS, _IDLE_FACTOR * (time.thread_time() - cpu_start))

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
        if not self._session.rpc_in_slot("workers"):
            if self._cluster is None or self._cluster._scaler.policy.maximum == 0:
                reason = f"the cluster has no worker: {self._advice()}"
                yield _Stall(reason, f"{next(iter(keys.values()))} waits, since {reason}", self._workers_delay())
            return
        stalls = self._session.rpc_in_slot("stalls", tasks=list(keys))
        self._suspects = list({stall["reason"]: stall["number"] for stall in stalls}.values())[:_SAMPLE_SIZE]
        for stall in stalls:
            subject = f"the task {stall['name']}" if stall["name"] else "a task"
            key, reason = keys[stall["number"]], stall["reason"]
            if stall["suspended"]:
                task_states, delay = self._describe_suspended(stall["suspended"])
                message = f"{key} may be in a deadlock, since {task_states}, and {subject} cannot start: {reason}"
            else:
                task_states, delay = "", _CERTAIN_SECONDS
                message = f"{key} cannot finish, since {subject} cannot start: {reason}"
            yield _Stall(task_states + reason, message.translate(error_format.CONTROL_ESCAPES), delay)

    def _describe_suspended(self, count: int) -> tuple[str, float]:
        """Describes the tasks that have yielded their slots, and returns the delay before that merits a warning.

        The cluster cannot tell a blocked task from a seceded one. A process can, for its own tasks.
        """
        threads = map(main_thread.executing_thread, list(functions_by_thread))
        if count == sum(thread in self._session._awaited for thread in threads):
            return "all tasks that have begun are waiting", _LIKELY_SECONDS
        return "all tasks that have begun are waiting or have seceded", _POSSIBLE_SECONDS

    def _sample_pending(self) -> dict[int, Any]:
        """Samples the tasks that were already pending at the last poll. Returns their keys by task number."""
        tasks = (reference() for reference in list(self._session._by_number.values()))
        # A fetch waits for a finished task whose result is lost.
        awaited = (task for task in tasks if task and (task.status == PENDING or task._fetches))
        pending = {task.number: task.key for task in awaited if task.key is not task_keys.HIDDEN}
        old = [number for number in pending if number <= self._last_number]
        self._last_number = max(pending, default=0)
        chosen = [*self._suspects, *old[:1], *old[-1:], *self._random.sample(old, min(len(old), _SAMPLE_SIZE))]
        return {number: pending[number] for number in chosen if number in pending}

    def _stalled_requests(self) -> Iterator[_Stall]:
        requests = list(self._session._pending_requests.values())
        for count in {request._details["count"] for request in requests if isinstance(request, WorkersWait)}:
            if self._cluster is None or self._cluster._planned_workers() < count:
                message = (
                    f"wait_for_workers({count}) has only {len(self._session.rpc_in_slot('workers'))}: {self._advice()}"
                )
                yield _Stall(message, message, self._workers_delay())
        states = set(filter(None, map(_awaited_state, requests)))
        if states and (idle := self._session.rpc_in_slot("is_idle")):
            task_states, delay = "no task is running", _LIKELY_SECONDS
            outlook = "only another client, thread or actor can end this wait"
            if idle["suspended"]:
                (task_states, delay), outlook = self._describe_suspended(idle["suspended"]), "this may be a deadlock"
            for state in states:
                yield _Stall(
                    task_states + state, f"{state}, and {task_states}: {outlook}; pass a timeout to limit it", delay
                )

    def _advice(self) -> str:
        if self._cluster is None:
            return self._given_advice or "start workers with `starling --join ADDRESS`"
        return "the cluster is not starting any; call its scale or adapt"

    def _workers_delay(self) -> float:
        return _LIKELY_SECONDS if self._cluster is None else _CERTAIN_SECONDS


def _awaited_state(request: RpcRequest) -> str | None:
    """Describes what blocks a request that waits for other clients or tasks without a timeout."""
    details = request._details
    if request._name == "acquire" and details["wait"] is None:
        return f"the {'lock' if details['leases'] is None else 'semaphore'} {details['name']!r} is taken"
    if request._name == "shared":
        ((kind, arguments),) = details["request"].items()
        if kind in _SHARED_WAITS and arguments["wait_ms"] is None:
            return _SHARED_WAITS[kind].format(arguments["name"])
    return None
