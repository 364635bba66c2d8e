"""Remembers the last failure that the user's program has seen, which `Client.debug` takes by default.

Every error from a call that waits for the cluster replaces the remembered failure, even an error that cannot be
debugged. Otherwise `debug` would open an older failure than the user expects.

Within a computation, Starling may handle a failure itself. So that failure counts only once the computation raises its
exception.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
import traceback
import types
import weakref
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._core import computation_context, task_context
from starling._protocol import tracebacks

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task
    from starling._graph.failed_graph import FailedGraph

_REMEMBERED_MAX: Final = 1000
INTERRUPTED: Final = "it was an interrupt, and no task's failure"
TIMED_OUT: Final = "it was the timeout of a wait, and no task's failure"
NOT_OF_FUNCTION: Final = "it was not raised by the function of a Python task"
CLOSED: Final = "its client was closed"
_REPLACED: Final = "a later failure has taken its place, so repeat the computation"
_FORGOTTEN: Final = "the client does not know which task has raised it"

clock: Final = itertools.count(1)
"""Orders the arrivals of failures, other errors, and retries, for all clients of this process."""


class FailedCall(NamedTuple):
    """A failed task, whose call the sidecar process still has. Unlike a future, this does not reserve its key."""

    number: int
    key: Any
    """The key of the task or step that failed first, if it is known, and otherwise this task's own key."""
    is_own: bool
    """True if the task is known to have failed itself, and not because of an input."""
    has_killed_process: bool
    stored_inputs: Sequence[Task]
    may_write: bool
    """True if the task belongs to a blocking computation that may include writes. The session tracks the writes of
    futures."""

    @classmethod
    def of(cls, task: Task) -> FailedCall:
        assert task.failure is not None
        computation = computation_context.computation.get()
        may_write = computation is not None and task.serial > computation.number and task._session.writes.has_any
        cause_key = task.failure.cause_key
        key, is_own = cause_key or task.key, cause_key == task.key
        return cls(task.number, key, is_own, task.failure.has_killed_process, task.stored_inputs, may_write)


class SeenFailure(NamedTuple):
    target: FailedCall | FailedGraph | str
    """What has failed, or a string that says why the failure cannot be debugged."""
    session: weakref.ref[Session] | None = None
    arrival: int | None = None
    """When the task's failure arrived, according to `clock`. `None` for an error that belongs to no task."""
    error_id: int = 0
    """The `id` of the exception. A reference would keep the program's variables alive through the traceback."""
    code: types.CodeType | None = None
    """The code object of the last frame of the task's traceback. Each exception has its own, so it identifies the
    exception."""

    @classmethod
    def of(cls, task: Task, error: BaseException | None = None) -> SeenFailure:
        assert task.failure is not None
        session = weakref.ref(task._session)
        return cls(FailedCall.of(task), session, task.failure.arrival, id(error), _last_rebuilt_code(error))

    def without_inputs(self) -> SeenFailure:
        if isinstance(self.target, FailedCall):
            return self._replace(target=self.target._replace(stored_inputs=()))
        return self if isinstance(self.target, str) else self._replace(target=_REPLACED)


class _RaisedCodes(NamedTuple):
    """The `SeenFailure.code` of the exception that is being handled, and of the one that a prompt has shown last."""

    handled: types.CodeType | None
    shown: types.CodeType | None


class _Latest(NamedTuple):
    failure: SeenFailure
    raised_before: _RaisedCodes
    """The exceptions that had been raised when the program saw this failure."""
    newest_arrival: int
    """The latest arrival among all failures and other errors that the program has seen."""


_latest: _Latest | None = None
_remembered: Final[deque[SeenFailure]] = deque(maxlen=_REMEMBERED_MAX)
"""The recent failures, in case the program later raises an exception that it has received earlier."""
_input_holders: Final[weakref.WeakSet[Task]] = weakref.WeakSet()
"""The tasks whose `stored_inputs` have been set since the last failure."""


def keep_inputs(task: Task, stored_inputs: Sequence[Task]) -> None:
    """Keeps a task's scattered inputs until the task has finished, or the program sees another task's failure."""
    task.stored_inputs = stored_inputs
    _input_holders.add(task)


def _release_other_inputs(kept_inputs: Sequence[Task]) -> None:
    spared = []
    # Other threads may add and take tasks meanwhile.
    with contextlib.suppress(KeyError):
        while task := _input_holders.pop():
            if kept_inputs and task.stored_inputs is kept_inputs:
                spared.append(task)
            else:
                task.stored_inputs = ()
    _input_holders.update(spared)


def note(failure: SeenFailure) -> None:
    """Records that the caller is about to pass this failure to the program."""
    global _latest
    computation = computation_context.computation.get()
    if computation is not None and not (computation.is_blocking and computation.ended_at is not None):
        computation.handled_failure = failure if computation.is_in_call else None
    elif task_context.current_slot() is None:
        arrival = next(clock) if failure.arrival is None else failure.arrival
        _latest = _Latest(failure, _raised_codes(), max(arrival, 0 if _latest is None else _latest.newest_arrival))
        if not isinstance(failure.target, str):
            _release_other_inputs(failure.target.stored_inputs if isinstance(failure.target, FailedCall) else ())
        if failure.code is not None:
            _remembered.append(failure.without_inputs())


def note_other(reason: str) -> None:
    """Records an error that cannot be debugged, and the reason."""
    note(SeenFailure(reason))


def note_raised(error: BaseException, handled: SeenFailure | None) -> None:
    """Records that a computation has raised this error. `handled` is the last failure within the computation."""
    if handled is not None and handled.error_id == id(error):
        note(handled)
    else:
        note_other(INTERRUPTED if isinstance(error, KeyboardInterrupt) else NOT_OF_FUNCTION)


def note_failed_among(tasks: Sequence[Task]) -> None:
    """Records failed tasks that the program has received without their exceptions.

    If the last seen failure is among them, it remains the last.
    """
    failure = None if _latest is None else _latest.failure
    if failure is not None and isinstance(failure.target, FailedCall):
        failures = (task.failure for task in tasks)
        if any(each is not None and each.arrival == failure.arrival for each in failures):
            return
    if tasks:
        note(tasks[0].as_seen_failure())


def note_status(task: Task) -> None:
    """Records that the program has read the status of a failed task.

    That counts only if the task's failure is newer than all failures that the program has seen.
    """
    failure, latest = task.failure, _latest
    if failure is not None and (latest is None or failure.arrival > latest.newest_arrival):
        note(task.as_seen_failure())


def forget(session: Session) -> None:
    """Drops the graph and the inputs of the last failure, if it belongs to this session."""
    global _latest
    latest = _latest
    if latest is not None and latest.failure.session is not None and latest.failure.session() is session:
        _latest = latest._replace(failure=latest.failure._replace(target=CLOSED))


def find_latest() -> SeenFailure | None:
    """Returns the last seen failure, or an earlier one if the program has raised its exception since."""
    global _latest
    if (latest := _latest) is None:
        return None
    raised = _raised_codes()
    for code, code_before in zip(raised, latest.raised_before, strict=True):
        if code is not None and code is latest.failure.code:
            break
        if code is not None and code is not code_before:
            failure = next((each for each in list(_remembered) if each.code is code), SeenFailure(_FORGOTTEN))
            # `debug` raises an exception of its own, after which it must take the same failure again.
            _latest = latest._replace(failure=failure, raised_before=raised)
            return failure
    return latest.failure


def _raised_codes() -> _RaisedCodes:
    shown = getattr(sys, "last_value", None)
    return _RaisedCodes(
        handled=_last_rebuilt_code(sys.exc_info()[1]),
        shown=_last_rebuilt_code(shown if isinstance(shown, BaseException) else None),
    )


def _last_rebuilt_code(error: BaseException | None) -> types.CodeType | None:
    frames = [frame for frame, _ in traceback.walk_tb(None if error is None else error.__traceback__)]
    return frames[-1].f_code if frames and tracebacks.is_rebuilt(frames[-1]) else None
