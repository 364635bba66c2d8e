"""Tracks *finishing calls*: calls that are still running on workers, although their tasks are no longer needed.

After an error, an interrupt, a cancellation or a release, the cluster lets such calls finish instead of killing them.
The client asks the cluster to list them only after an event that may have left some running. It delays a new task that
has the same key as one of them, and warns if they hold up other work.

A scheduler of protocol 15 lets a call finish only if its task, or a dependent, is *marked*. A *gate* is a placeholder
task that delays the tasks behind it. See "Unneeded calls" in `docs/internals/python.md`.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import queue
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling import errors
from starling._core.background_warnings import show_warning
from starling._core.deferral import Deferral
from starling._core.latch import Latch
from starling._core.task import FINISHED, PENDING, Task
from starling._protocol import task_keys, wire

if TYPE_CHECKING:
    from starling._core.session import Session

_POLL_SECONDS: Final = 0.2
_REQUEST_SECONDS: Final = 8.0
"""The timeout for listing the calls. It keeps a submission from hanging, for example while a scheduler is elected."""
_WARNING_SECONDS: Final = 2.0
_TASKS_PER_MESSAGE_MAX: Final = 64 * 1024
_DROPPED_KEYS_MAX: Final = 64 * 1024


class FinishingCall(NamedTuple):
    task_index: int
    """Identifies the call's task within the client's job."""
    number: int | None
    """The `Task.number` of the call's task, or `None` if the client's sidecar process no longer remembers the task."""
    worker: str
    function: str
    keys: Sequence[str]
    has_resources: bool
    may_write: bool
    """True if the call may belong to a known writer, such as `to_parquet`. False if it certainly does not."""


class FinishingCalls:
    """A session's cached list of finishing calls. A background thread, the *watcher*, polls while there are any."""

    def __init__(self, session: Session) -> None:
        self._session = weakref.proxy(session)
        self.may_follow_failure = False
        """True if a failed task may leave finishing calls.

        It is set when the first task with inputs is submitted. Until then, no failure can make another task unneeded.
        """
        self.may_exist = False
        """True if there may be finishing calls. While it is False, there is no need to ask the cluster."""
        self.lists_other_jobs = False
        """True if the `starling` program can list the calls of all clients."""
        self.dropped_keys: set[Any] = set()
        """The keys of the futures that were cancelled or dropped while they were pending.

        Programs drop such futures all the time, so a submission asks the cluster only if it has one of these keys. A
        key stays here, since a dependent may keep its task running, and may be dropped later.
        """
        self._drop_count = 0
        # The value of `_drop_count` at the start of the last request that was answered.
        self._listed_drop_count = 0
        self._is_outdated = False
        self._invalidation_count = 0
        self._calls: list[FinishingCall] = []
        self._keys: frozenset[str] = frozenset()
        # The marked tasks, by `Task.serial`. Garbage collection releases such a task, which may leave finishing calls.
        self._marked: dict[int, weakref.ref[Task]] = {}
        # The pending results of graphs that write, by `Task.serial`. Known writers finish even without a mark.
        self._watched: dict[int, weakref.ref[Task]] = {}
        self._gates: weakref.WeakSet[Task] = weakref.WeakSet()
        self._wakeups: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._has_watcher = threading.Lock()
        self._warned: set[int] = set()

    def mark(self, tasks: Sequence[Task]) -> None:
        """Tells the cluster to let the running calls of these tasks and their inputs finish when they are released.

        This method takes no lock, so a finalizer may call it.
        """
        pending = [task for task in tasks if task.status == PENDING]
        if not pending or self._session.is_over or self._session._is_forked:
            return
        if self._session.deferrals.unsent:
            self._session.deferrals.let_calls_finish(pending)
        self.post_numbers(wire.LET_CALLS_FINISH, pending)

    def post_numbers(self, kind: int, tasks: Sequence[Task]) -> None:
        for start in range(0, len(tasks), _TASKS_PER_MESSAGE_MAX):
            numbers = [task.number for task in tasks[start : start + _TASKS_PER_MESSAGE_MAX]]
            self._session._connection.post(kind, 0, wire.pack_numbers(numbers))

    def mark_and_watch(self, tasks: Sequence[Task]) -> None:
        """Like :meth:`mark`, for tasks whose futures the user may drop at any time."""
        pending = [task for task in tasks if task.status == PENDING and task.serial not in self._marked]
        if not pending:
            return
        self.mark(pending)
        for task in pending:
            self._marked[task.serial] = weakref.ref(task, functools.partial(self._on_collected, task.serial))
        self.start_watcher()

    def watch_writes(self, tasks: Iterable[Task]) -> None:
        """Watches the results of a graph that writes, since dropping a pending result may leave finishing calls."""
        for task in tasks:
            self._watched[task.serial] = weakref.ref(task, functools.partial(self._on_collected, task.serial))
            task.when_done(functools.partial(self._stop_watching, task.serial))
        self.start_watcher()

    def _stop_watching(self, serial: int) -> None:
        self._watched.pop(serial, None)

    def renew_mark(self, task: Task) -> None:
        """Repeats the mark of a placeholder that has just taken over the number of its real task."""
        if task.serial in self._marked:
            self.mark([task])

    def _on_collected(self, serial: int, _: object) -> None:
        # This runs in a finalizer, so it takes no lock.
        self._marked.pop(serial, None)
        self._watched.pop(serial, None)
        self._invalidate_cache()

    def note_drop(self, key: Any) -> None:
        """Records that a pending future was cancelled or dropped. It takes no lock, so a finalizer may call it."""
        if len(self.dropped_keys) >= _DROPPED_KEYS_MAX:
            self.dropped_keys = set()
            self._invalidate_cache()
        self.dropped_keys.add(key)
        self._drop_count += 1
        self.wake()

    @property
    def has_new_drops(self) -> bool:
        """True if a pending future was cancelled or dropped since the cluster was last asked."""
        return self._drop_count != self._listed_drop_count

    def expect_keys(self, keys: Iterable[Any]) -> None:
        """Invalidates the cached list if a dropped future had one of these keys. Call it before submitting them."""
        if self.has_new_drops and not self.dropped_keys.isdisjoint(keys):
            self._invalidate_cache()

    def note_release(self) -> None:
        """Invalidates the cached list. Call it after releasing marked tasks, or cancelling tasks that may write."""
        self._invalidate_cache()
        self.start_watcher()

    def note_failure(self) -> Callable[[], None]:
        """Records that a task has failed. Needs the session's lock, and returns a callback to run after unlocking."""
        self._invalidate_cache()
        return self.start_watcher

    def _invalidate_cache(self) -> None:
        self._invalidation_count += 1
        self._is_outdated = True
        self.may_exist = True
        self.wake()

    def wake(self) -> None:
        if self._wakeups.empty():
            self._wakeups.put(True)

    def exist(self) -> bool:
        """True if there are finishing calls. An outdated list is refreshed first."""
        if self._is_outdated:
            self.refresh()
        return bool(self._calls)

    def has_any_of(self, keys: Sequence[Any]) -> bool:
        """True if a finishing call has one of these keys."""
        self.expect_keys(keys)
        return self.may_exist and self.exist() and not self._keys.isdisjoint(map(task_keys.key_text, keys))

    def refresh(self) -> list[FinishingCall]:
        """Asks the cluster for the calls."""
        answer: list[dict[str, Any]] = []
        invalidations_before = self._invalidation_count
        drops_before = self._drop_count
        try:
            # If the cluster is lost, the caller's next request fails.
            with contextlib.suppress(errors.StarlingError):
                self._session._connection.wait_until_written()
                answer = self._session.rpc_in_slot("finishing_calls", _REQUEST_SECONDS)
        except TimeoutError:
            # The known calls may still run. The watcher asks again, so that further submissions need not wait.
            self._is_outdated = False
            return self._calls
        calls = [_parse(entry) for entry in answer]
        keys = frozenset(key for call in calls for key in call.keys)
        self._calls = calls
        self._keys = keys
        has_calls = bool(calls)
        self._is_outdated = False
        self.may_exist = has_calls
        self._listed_drop_count = drops_before
        if self._invalidation_count != invalidations_before:
            # A task was released or has failed during the request, so the answer may already be incomplete.
            self._invalidate_cache()
        return calls

    def gate_for(self, key: Any) -> Task | None:
        """A placeholder that resolves when no call with this key runs any longer. `None` if there is no such call."""
        if not self.exist() or (text := task_keys.key_text(key)) not in self._keys:
            return None

        def wait() -> None:
            while text in self._keys and not self._session.is_over:
                self._pause()

        return self.start_gate(wait)

    def start_gate(self, wait: Callable[[], None]) -> Task:
        """A placeholder that resolves when `wait` returns on another thread."""

        def run(deferral: Deferral) -> list[Task]:
            with deferral.interruptible():
                wait()
            ended: Task = self._session.new_task(task_keys.HIDDEN)
            ended.status = FINISHED
            return [ended]

        # The wait may rely on the watcher, and Ctrl-C may have prevented its start.
        self.start_watcher()
        gate: Task = self._session.deferrals.start([task_keys.HIDDEN], run, is_optional=False)[0]
        self._gates.add(gate)
        return gate

    def _pause(self) -> None:
        self._session.wait_for(Latch(), _POLL_SECONDS / 2, wire.NOT_FOR_TASKS)

    def wait_for(self, is_awaited: Callable[[FinishingCall], bool]) -> None:
        """Blocks until the chosen calls have ended."""
        self.note_release()
        # No task depends on this gate. It only shows the watcher that work is waiting, so that the watcher warns.
        gate = self._session.new_task(task_keys.HIDDEN)
        self._gates.add(gate)
        try:
            while any(map(is_awaited, self.refresh())):
                self._pause()
        finally:
            self._gates.discard(gate)

    def wait_for_own(self) -> None:
        """Waits for the finishing calls of this thread's computation. Call it before restarting that computation."""
        if (scope := self._session.scopes.current()) is not None:
            self.wait_for(lambda call: call.number is None or call.number > scope.first_number)

    def stop(self) -> None:
        """Kills the calls, without waiting for that."""
        self._session._connection.wait_until_written()
        self._session.rpc("stop_calls")

    def start_watcher(self) -> None:
        """Starts the watcher unless it runs. A finalizer can only wake it."""
        if not self._has_watcher.locked():
            thread = threading.Thread(target=self._watch, name="starling-finishing", daemon=True)
            # Starting a thread raises `RuntimeError` while the interpreter exits.
            with contextlib.suppress(RuntimeError):
                # Use an empty context: if the thread inherited that of a task, it would keep the task's cluster alive.
                contextvars.Context().run(thread.start)

    def _watch(self) -> None:
        # The thread takes the lock itself, since Ctrl-C may land between taking it and starting a thread.
        if not self._has_watcher.acquire(blocking=False):
            return
        with contextlib.suppress(ReferenceError):
            while self._wakeups.get() and not self._session.is_over:
                self._watch_until_none()
                if self._session.is_over:
                    return

    def _watch_until_none(self) -> None:
        waiting_since = time.monotonic()
        while self.may_exist or self.has_new_drops:
            time.sleep(_POLL_SECONDS)
            if self._session.is_over:
                return
            calls = [call for call in self.refresh() if call.task_index not in self._warned]
            if not calls or not self._is_work_waiting(calls):
                waiting_since = time.monotonic()
            elif time.monotonic() - waiting_since > _WARNING_SECONDS:
                self._warned.update(call.task_index for call in calls)
                show_warning(_describe_wait(calls), errors.StallWarning)
        self._warned.clear()

    def _is_work_waiting(self, calls: list[FinishingCall]) -> bool:
        if self._gates:
            return True
        tasks = (reference() for reference in list(self._session._by_number.values()))
        if not any(task is not None and task.status == PENDING and task.key is not task_keys.HIDDEN for task in tasks):
            return False
        with contextlib.suppress(errors.StarlingError, TimeoutError):
            free_slots = Counter({worker["id"]: worker["nthreads"] for worker in self._session.rpc_in_slot("workers")})
            free_slots.subtract(call.worker for call in self._calls)
            if max(free_slots.values()) <= 0:
                return True
            for worker in {call.worker for call in calls}:
                has_resources = any(call.has_resources for call in calls if call.worker == worker)
                # The count includes running tasks. So work waits if it exceeds the slots that finishing calls leave.
                limit = max(free_slots[worker], 0) + 1
                if has_resources:
                    # Even a single ready task may need the resources that a call holds.
                    limit = 1
                ready_count = self._session.rpc_in_slot("ready_tasks", _REQUEST_SECONDS, worker=worker, limit=limit)
                if ready_count >= limit:
                    return True
        return False


def name_of_call(call: dict[str, Any]) -> str:
    """The function's name in a process's description of its call, which is empty while that call holds the GIL."""
    return str(call["function"] or "a function that holds the GIL")


def _parse(entry: dict[str, Any]) -> FinishingCall:
    call = entry["call"]
    function = name_of_call(call)
    may_write = not call["is_harmless_to_stop"] and not call.get("is_outside_writer")
    return FinishingCall(
        entry["index"], entry["number"], entry["worker"], function, call["keys"], call["has_resources"], may_write
    )


def describe_calls(functions: Sequence[str]) -> str:
    """For example "3 calls of export, load", from the function of each call."""
    count = "1 call" if len(functions) == 1 else f"{len(functions)} calls"
    return f"{count} of {', '.join(sorted(set(functions)))}"


def _describe_wait(calls: list[FinishingCall]) -> str:
    described = describe_calls([call.function for call in calls])
    return (
        f"work is waiting for {described} to finish, whose results are no longer needed: "
        "client.stop_unneeded_calls() kills such calls and keeps all results, but may leave files half written"
    )
