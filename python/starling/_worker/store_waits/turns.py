"""Lets one task of a process compute at a time, while the others wait for their stores.

    begin -> QUEUED -> COMPUTING -> end
               ^           |
               +- WAITING -+

The *turn* is the right to compute, and stays in this process. The *slot* is the node's: the newest task has it, and the
node sends another task only when that one gives it up or ends.
"""

from __future__ import annotations

import contextvars
import dataclasses
import enum
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from starling._core import task_context
from starling._dask_compat.remote_access import RemoteAccess
from starling._protocol import main_thread, wire
from starling._worker import task_folders
from starling._worker.store_waits import depth, gates, limits
from starling._worker.store_waits.traffic import traffic
from starling.errors import FutureCancelledError

_POLL_SECONDS: Final = 0.1
_LONG_TURN_SECONDS: Final = 0.1
"""A task that computes for longer takes the slot back, so that new tasks go to workers that are really idle."""
_STALL_SECONDS: Final = 1.0
"""A speculative task that waits for longer takes the slot back, since the node watches only tasks that have one."""
_CANCEL_SECONDS: Final = 0.5
"""A cancelled task loses its turn after this time. It is then in native code, and fails when it returns from that."""
_PAUSE_SECONDS: Final = 0.01
"""After so long without a task, the next one probably belongs to another computation."""
_COMPUTATION_GAP_SECONDS: Final = 1.0
"""After so long without a task, the gates forget what hosts have refused. A mistake there costs more."""
_ARRAYS_MAX: Final = 4096
_WRITTEN_SECONDS: Final = 2.0
"""An array that has had no write for so long is complete, like an intermediate result that the job reads back."""
_MEMORY_POLL_SECONDS: Final = 0.05

owner_thread: Final[contextvars.ContextVar[int | None]] = contextvars.ContextVar("owner_thread", default=None)
"""The thread of the task whose code runs, also within the requests that this code sends."""
main_thread.task_variables.append(owner_thread)


class State(enum.Enum):
    QUEUED = enum.auto()
    COMPUTING = enum.auto()
    WAITING = enum.auto()


@dataclasses.dataclass(eq=False)
class WaitingTask:
    number: int
    thread: int
    state: State = State.QUEUED
    changed_at: float = 0.0
    has_slot: bool = True
    has_turn: threading.Event = dataclasses.field(default_factory=threading.Event)
    cancelled_at: float | None = None
    is_speculative: bool = False
    is_writing_file: bool = False
    has_borrowed_memory: bool = False
    """True if it may hold a value that the user's code overwrites when another task calls that."""
    history: depth.TaskHistory | None = None
    """Set from its first wait on, like the rest."""
    access: RemoteAccess | None = None
    gate: gates.Gate | None = None
    depth_max: int = depth.DEPTH_MAX
    held_bytes: int = 0
    block_bytes: int = 0
    wait_seconds: float = 0.0
    compute_seconds: float = 0.0


class Turns:
    """`report` sends the node a `WAITS` or a `GOES_ON` for the task with this number."""

    def __init__(self, report: Callable[[int, int], None], memory_share: float) -> None:
        self._report = report
        self._memory_share = memory_share
        self._lock = threading.RLock()
        self._wait_ended = threading.Condition(self._lock)
        self._tasks: dict[int, WaitingTask] = {}
        self._queue: deque[WaitingTask] = deque()
        self._computing: WaitingTask | None = None
        self._period = 0
        self._ended_at = 0.0
        self._is_watching = False
        # The times of this period's last accesses, by array and whether they wrote. The latest comes last.
        self._arrays: dict[tuple[str, bool], float] = {}
        self._has_memory_until = 0.0

    def current(self) -> WaitingTask | None:
        return self._tasks.get(main_thread.task_thread())

    def begin(self, number: int) -> None:
        """Waits for the first turn of the task on this thread."""
        task = WaitingTask(number, main_thread.task_thread())
        owner_thread.set(task.thread)
        with self._lock:
            if not self._tasks and time.monotonic() - self._ended_at > _PAUSE_SECONDS:
                self._period += 1
                self._arrays.clear()
                if time.monotonic() - self._ended_at > _COMPUTATION_GAP_SECONDS:
                    gates.begin_computation()
            self._tasks[task.thread] = task
            self._set_state(task, State.QUEUED)
            # It goes first, so that its requests are on their way while the others compute.
            self._queue.appendleft(task)
            self._advance()
        _wait_for_turn(task)

    def end(self) -> None:
        with self._lock:
            task = self.current()
            if task is None:
                return
            self._set_state(task, State.QUEUED)
            if task.history is not None and task.access is not None:
                task.history.record(depth.Cost(task.wait_seconds, task.compute_seconds, task.block_bytes))
            self._remove(task)

    def is_updated_in_place(self, access: RemoteAccess) -> bool:
        """Notes an access. If tasks both read and write its array, waits for the accesses that have begun."""
        if access.array is None:
            return False
        with self._lock:
            self._arrays.pop((access.array, access.writes), None)
            self._arrays[access.array, access.writes] = time.monotonic()
            if len(self._arrays) > _ARRAYS_MAX:
                del self._arrays[next(iter(self._arrays))]
            opposite_at = self._arrays.get((access.array, not access.writes))
            if opposite_at is None:
                return False
            while any(_conflicts(task, access) for task in self._tasks.values()):
                self._wait_ended.wait(_POLL_SECONDS)
            return access.writes or time.monotonic() - opposite_at < _WRITTEN_SECONDS

    def leave(self, task: WaitingTask, access: RemoteAccess) -> None:
        """Passes on the turn until :meth:`resume`."""
        assert task.history is not None
        with self._lock:
            if self._computing is not task:
                raise FutureCancelledError
            self._set_state(task, State.WAITING)
            task.history.enter_period(self._period)
            task.access = access
            task.block_bytes = max(task.block_bytes, access.block_bytes)
            task.held_bytes = max(access.pending_bytes, task.block_bytes or task.history.block_bytes)
            task.has_turn.clear()
            self._computing = None
            self._advance()

    def resume(self, task: WaitingTask, cpu_seconds: float) -> None:
        """Waits for the next turn. `cpu_seconds` of the wait went into the library's decoding or encoding."""
        with self._lock:
            if task.cancelled_at is None:
                self._set_state(task, State.QUEUED)
                task.wait_seconds -= cpu_seconds
                task.compute_seconds += cpu_seconds
                self._queue.append(task)
                self._wait_ended.notify_all()
                self._advance()
        _wait_for_turn(task)
        if task_folders.is_used:
            task_folders.resume(task.thread)

    def block(self, number: int, flags: int) -> None:
        """Precedes any other `WAITS` of a task. It may wait for the others, so it takes no more turns."""
        with self._lock:
            task = self._find(number)
            if task is None:
                return
            self._take_slot(task)
            if not flags & wire.KEEPS_PROCESS or flags & wire.SECEDES:
                self._remove(task)

    def cancel(self, number: int, interrupt: Callable[[], None]) -> None:
        """`interrupt` raises an exception in the task's thread, which must not be halfway through a change here."""
        with self._lock:
            task = self._find(number)
            # A file that is closed after an exception uploads what it has so far. So a writer fails afterwards.
            if task is None or not _is_writing(task):
                interrupt()
            if task is not None:
                task.cancelled_at = time.monotonic()
                if task is not self._computing:
                    self._remove(task)

    def _find(self, number: int) -> WaitingTask | None:
        return next((task for task in self._tasks.values() if task.number == number), None)

    def _set_state(self, task: WaitingTask, state: State) -> None:
        now = time.monotonic()
        if task.state is State.WAITING:
            task.wait_seconds += now - task.changed_at
        elif task.state is State.COMPUTING and task.access is not None:
            task.compute_seconds += now - task.changed_at
            if task.gate is not None:
                task.gate.dask_time += now - task.changed_at
        task.state = state
        task.changed_at = now
        if state is State.COMPUTING:
            task_context.paused_threads.discard(task.thread)
        else:
            task_context.paused_threads.add(task.thread)

    def _remove(self, task: WaitingTask) -> None:
        self._tasks.pop(task.thread, None)
        task_context.paused_threads.discard(task.thread)
        if task is self._computing:
            self._computing = None
        elif task in self._queue:
            self._queue.remove(task)
        task.has_turn.set()
        self._ended_at = time.monotonic()
        self._advance()

    def _advance(self) -> None:
        if self._computing is None and self._queue:
            self._computing = self._queue.popleft()
            self._set_state(self._computing, State.COMPUTING)
            self._computing.has_turn.set()
        traffic.note_turn(is_taken=self._computing is not None)
        for task in self._tasks.values():
            if task.has_slot and task.state is not State.COMPUTING and self._has_room_beside(task):
                self._give_up_slot(task)

    def _has_room_beside(self, task: WaitingTask) -> bool:
        """The next task is assumed to be like this one."""
        if task.history is None or task.access is None:
            return False
        if len(self._tasks) >= min(task.history.depth, task.depth_max):
            return False
        if task.gate is not None and len(self._tasks) >= task.gate.tasks_max():
            return False
        if traffic.in_flight >= limits.REQUESTS_MAX:
            return False
        held_bytes = task.held_bytes + sum(other.held_bytes for other in self._tasks.values())
        if held_bytes > depth.budget_bytes(task.block_bytes or task.history.block_bytes, self._memory_share):
            return False
        if time.monotonic() > self._has_memory_until:
            if depth.is_short_of_memory(self._memory_share):
                return False
            self._has_memory_until = time.monotonic() + _MEMORY_POLL_SECONDS
        return True

    def _give_up_slot(self, task: WaitingTask) -> None:
        task.has_slot = False
        self._report(wire.WAITS, task.number)
        if not self._is_watching:
            self._is_watching = True
            threading.Thread(target=self._watch, name="starling-turns", daemon=True).start()

    def _take_slot(self, task: WaitingTask) -> None:
        if not task.has_slot:
            task.has_slot = True
            self._report(wire.GOES_ON, task.number)

    def _watch(self) -> None:
        while True:
            time.sleep(_POLL_SECONDS)
            with self._lock:
                for task in list(self._tasks.values()):
                    self._check_times(task, time.monotonic())
                if not self._tasks:
                    self._is_watching = False
                    return

    def _check_times(self, task: WaitingTask, now: float) -> None:
        if task.cancelled_at is not None:
            if now - task.cancelled_at > _CANCEL_SECONDS:
                self._remove(task)
        elif any(other.has_slot for other in self._tasks.values()):
            return
        elif task.state is State.COMPUTING and now - task.changed_at > _LONG_TURN_SECONDS:
            self._take_slot(task)
        elif task.state is State.WAITING and task.is_speculative:
            # While others end, the slot is free only for a moment.
            quiet_seconds = now - max(task.changed_at, self._ended_at)
            if quiet_seconds > _STALL_SECONDS:
                task.depth_max = 1
                self._take_slot(task)


def _wait_for_turn(task: WaitingTask) -> None:
    task.has_turn.wait()
    if task.cancelled_at is not None:
        raise FutureCancelledError


def _is_writing(task: WaitingTask) -> bool:
    if task.is_writing_file:
        return True
    return task.state is State.WAITING and task.access is not None and task.access.writes


def _conflicts(task: WaitingTask, access: RemoteAccess) -> bool:
    if task.state is not State.WAITING or task.access is None:
        return False
    return task.access.array == access.array and (task.access.writes or access.writes)
