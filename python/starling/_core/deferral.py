"""Placeholders: tasks that already have futures, but that have not been sent to the cluster yet.

Some graphs can be built only after an earlier stage has finished, but `persist` and `client.compute` must return their
futures at once. These futures hold *placeholders*. A *deferral* is a thread that waits for the earlier results, and
only then submits the real tasks. Each placeholder then takes over the number of its real task, and is an ordinary task
from then on.

A call that takes a placeholder as an input is *buffered*: it is pickled at once, gets a placeholder itself, and is sent
after its inputs.

Any other request needs the real task numbers at once. For those requests, :meth:`Deferrals.submit_now` interrupts the
waits of the deferrals, which then submit tasks that do not depend on the awaited results. The exception is the
cancellation of a write: an unsent write is never sent just to be cancelled.

The tasks that a deferral or a buffered call holds are stopped in the same way as the user's own. They are released with
the last placeholder, without waiting for the garbage collector. If that placeholder is *marked* to let its running
calls finish (see `finishing_calls.py`), they inherit the mark. See `docs/internals/python.md`.
"""

from __future__ import annotations

import contextvars
import dataclasses
import functools
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling._core.computation_context import in_this_computation
from starling._core.durations import deadline
from starling._core.latch import Latch
from starling._core.scopes import Scope

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task

DEFERRALS_MAX: Final = 32
"""Beyond this limit, computations are submitted directly. A queue could deadlock, since a deferral may wait for any
task."""
_BUFFERED_CALLS_MAX: Final = 100_000
_BUFFERED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Beyond either limit, a call has its inputs submitted at once."""
_POLL_SECONDS: Final = 0.05
"""Waits poll, because a finalizer may interrupt them, and cannot take the lock of an event."""
_EXIT_SECONDS: Final = 5.0

_current: Final = contextvars.ContextVar["Deferral | None"]("deferral", default=None)


class Interrupted(BaseException):
    """Ends a wait inside :meth:`Deferral.interruptible`."""


@dataclasses.dataclass(eq=False, slots=True)
class _BufferedCall:
    inputs: Sequence[Task]
    send: Callable[[], Task]
    nbytes: int
    is_write: bool
    lets_calls_finish: bool = False
    """True if the call's placeholder is marked. If it is dropped, the inputs inherit the mark, as on the cluster."""

    def __del__(self) -> None:
        if self.lets_calls_finish:
            self.inputs[0]._session.finishing.mark(self.inputs)


class _Interruptible:
    """The context manager of :meth:`Deferral.interruptible`.

    A generator-based context manager would put the exception in a reference cycle, and so keep all the tasks in its
    frames alive.
    """

    def __init__(self, deferral: Deferral) -> None:
        self._deferral = deferral

    def __enter__(self) -> None:
        self._deferral._is_interruptible = True

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> bool:
        self._deferral._is_interruptible = False
        return error_type is Interrupted


class Deferral:
    """The state of one deferral's thread. Placeholders are held weakly, so dropping their futures ends the work."""

    def __init__(self, placeholders: Sequence[Task], held: Iterable[Task], is_optional: bool, is_write: bool) -> None:
        self.first_serial = placeholders[0].serial
        self.is_optional = is_optional
        """False if only a cancellation may interrupt the waits."""
        self.is_write = is_write
        """True if the deferred work includes a known write."""
        self.is_interrupted = False
        self.is_abandoned = False
        """True if the tasks are no longer needed."""
        self.lets_calls_finish = False
        """True if a placeholder is marked. If all placeholders are dropped, the deferral's tasks inherit the mark."""
        self.finished = Latch()
        self.scope: Scope | None = None
        """Owns the tasks that the thread submits, while it runs."""
        self._held = [weakref.ref(task) for task in held]
        self._is_interruptible = False
        self._collected: list[object] = []
        self.placeholders = [weakref.ref(task, self._on_collected) for task in placeholders]

    def _on_collected(self, reference: object) -> None:
        self._collected.append(reference)
        if len(self._collected) == len(self.placeholders):
            self.abandon()

    def abandon(self) -> None:
        # Once the thread sees the flags, it drops the tasks.
        if self.lets_calls_finish and not self.finished.is_set():
            self.mark_tasks()
        self.is_abandoned = self.is_interrupted = True

    def mark_tasks(self) -> None:
        """Marks the tasks that the deferral holds, so that their running calls finish when it releases them."""
        tasks = [task for reference in self._held if (task := reference()) is not None]
        if (scope := self.scope) is not None:
            tasks += scope.owned_tasks()
        if tasks:
            tasks[0]._session.finishing.mark(tasks)

    def mark_late_tasks(self) -> None:
        """Marks the tasks that the thread has submitted since the deferral was abandoned."""
        if self.is_abandoned and self.lets_calls_finish:
            self.mark_tasks()

    def interruptible(self) -> _Interruptible:
        """Returns a context manager whose block an interruption ends silently, at the next wait for the cluster."""
        return _Interruptible(self)

    def wait(self, event: Any, timeout: float | None) -> bool:
        if not self._is_interruptible:
            return bool(event.wait(timeout))
        time_left = deadline(timeout)
        while not self.is_interrupted:
            seconds = time_left()
            if seconds is not None and seconds <= _POLL_SECONDS:
                return bool(event.wait(seconds))
            if event.wait(_POLL_SECONDS):
                return True
        # Cleanup on the way out may wait again.
        self._is_interruptible = False
        self.mark_late_tasks()
        raise Interrupted


class Deferrals:
    """The placeholders of a session."""

    def __init__(self, session: Session) -> None:
        self._session = weakref.proxy(session)
        self._lock = threading.Lock()
        self._flush_lock = threading.Lock()
        self.running: set[Deferral] = set()
        self.unsent: dict[int, weakref.ref[Task]] = {}
        """The placeholders by their serial numbers. Each has its deferral or buffered call in `Task.submission`."""
        self._buffered_bytes = 0

    @staticmethod
    def current() -> Deferral | None:
        """Returns the deferral that runs on this thread, if any."""
        return _current.get()

    def has_capacity(self) -> bool:
        return len(self.running) < DEFERRALS_MAX

    def is_unsent(self, task: Task) -> bool:
        return task.serial in self.unsent

    def start(
        self,
        keys: Sequence[Any],
        submit: Callable[[Deferral], Sequence[Task]],
        is_optional: bool = True,
        is_write: bool = False,
        held: Iterable[Task] = (),
    ) -> list[Task]:
        """Returns a placeholder for each key, and calls `submit` on a new thread.

        `submit` returns a task for each key, or none if the deferral is abandoned. Nothing else may use these tasks,
        and they must have been sent. `held` has the earlier tasks that `submit` keeps alive.
        """
        tasks = [self._session.new_task(key) for key in keys]
        self._session.scopes.own(tasks)
        deferral = Deferral(tasks, held, is_optional, is_write)
        submit = self._session.code.in_this_folder(submit)
        run = functools.partial(contextvars.copy_context().run, self._run, deferral, [submit])
        thread = threading.Thread(target=run, name="starling-deferral", daemon=True)
        with self._lock:
            thread.start()
            self.running.add(deferral)
            for task in tasks:
                self._add(task, deferral)
        return tasks

    def _add(self, task: Task, submission: Deferral | _BufferedCall) -> None:
        task.submission = submission
        self.unsent[task.serial] = weakref.ref(task)

    def _run(self, deferral: Deferral, submits: list[Callable[[Deferral], Sequence[Task]]]) -> None:
        """Runs the deferral's thread.

        The function is popped from `submits`, so that no reference keeps its tasks alive once the deferral counts as
        finished.
        """
        # The lock is free once `start` has registered the placeholders.
        with self._lock:
            _current.set(deferral)
        try:
            self._submit_and_resolve(deferral, submits.pop())
            self._flush()
            if deferral.lets_calls_finish or deferral.is_write:
                self._session.finishing.note_release()
        finally:
            self.running.discard(deferral)
            deferral.finished.set()

    def _submit_and_resolve(self, deferral: Deferral, submit: Callable[[Deferral], Sequence[Task]]) -> None:
        tasks: Sequence[Task] = ()
        problem = "the program is ending"
        try:
            deferral.scope = Scope(self._session)
            with deferral.scope:
                tasks = submit(deferral)
                deferral.mark_late_tasks()
        except BaseException as error:
            problem = str(error)
        deferral.scope = None
        for position, reference in enumerate(deferral.placeholders):
            if (placeholder := reference()) is not None:
                self._resolve(placeholder, tasks[position] if tasks else problem)

    def _resolve(self, placeholder: Task, outcome: Task | str) -> None:
        """Gives a placeholder its real task, or fails the placeholder if `outcome` is an error message."""
        if isinstance(outcome, str):
            callbacks = self._session.fail_placeholder(placeholder, outcome)
        else:
            callbacks = self._session.take_over(placeholder, outcome)
        with self._lock:
            submission = placeholder.submission
            del self.unsent[placeholder.serial], placeholder.submission
        if isinstance(submission, _BufferedCall):
            submission.lets_calls_finish = False
        for callback in callbacks:
            callback()

    def buffer(
        self, key: Any, inputs: Sequence[Task], send: Callable[[], Task], nbytes: int = 0, is_write: bool = False
    ) -> Task:
        """Calls `send` once all inputs are sent, which may be at once. Returns its task, or a placeholder for it."""
        self._session.check_inputs(inputs)
        if len(self.unsent) >= _BUFFERED_CALLS_MAX or self._buffered_bytes + nbytes > _BUFFERED_BYTES_MAX:
            self.submit_now(inputs)
        with self._lock:
            if any(map(self.is_unsent, inputs)):
                task: Task = self._session.new_task(key)
                self._session.scopes.own([task])
                send = in_this_computation(self._session.code.in_this_folder(send))
                self._add(task, _BufferedCall(list(inputs), send, nbytes, is_write))
                self._buffered_bytes += nbytes
                return task
        return send()

    def _flush(self) -> None:
        """Sends the buffered calls whose inputs are sent, and forgets the placeholders that were dropped."""
        with self._flush_lock:
            has_progress = True
            while has_progress:
                with self._lock:
                    references, self._buffered_bytes = list(self.unsent.items()), 0
                has_progress = False
                for serial, reference in references:
                    has_progress |= self._try_to_send(serial, reference())

    def _try_to_send(self, serial: int, task: Task | None) -> bool:
        with self._lock:
            if task is None:
                self.unsent.pop(serial, None)
            if task is None or not isinstance(call := getattr(task, "submission", None), _BufferedCall):
                return False
            if task.status != "cancelled" and any(map(self.is_unsent, call.inputs)):
                self._buffered_bytes += call.nbytes
                return False
        # The cluster does not know a placeholder that has failed.
        is_lost = any(it.status == "lost" for it in call.inputs)
        try:
            is_dropped = is_lost or task.status == "cancelled"
            outcome: Task | str = "one of its inputs is lost" if is_dropped else call.send()
        except Exception as error:
            outcome = str(error)
        self._resolve(task, outcome)
        return True

    def let_calls_finish(self, tasks: Iterable[Task]) -> None:
        """Records the marks of the placeholders among these tasks. It takes no lock."""
        for task in tasks:
            if (submission := getattr(task, "submission", None)) is not None:
                submission.lets_calls_finish = True

    def withdraw_writes(self, tasks: Iterable[Task]) -> None:
        """Cancels in the client those placeholders among the tasks that are or need a write which has not been sent,
        and their dependents. The cluster could begin that write before it sees the cancellation."""
        cancelled = set(tasks)
        needs_write: set[Task] = set()
        withdrawn: set[Task] = set()
        # The placeholders are in creation order, so each comes after its inputs.
        for task in self._placeholders():
            submission = getattr(task, "submission", None)
            if submission is None:
                continue
            inputs = submission.inputs if isinstance(submission, _BufferedCall) else ()
            if submission.is_write or not needs_write.isdisjoint(inputs):
                needs_write.add(task)
            if (task in needs_write and task in cancelled) or not withdrawn.isdisjoint(inputs):
                withdrawn.add(task)
                submission.lets_calls_finish = False
        if withdrawn:
            self._session.cancel_unsent(list(withdrawn))
            self._flush()

    def _placeholders(self) -> list[Task]:
        with self._lock:
            references = list(self.unsent.values())
        return [task for reference in references if (task := reference()) is not None]

    def submit_now(self, tasks: Iterable[Task], is_cancellation: bool = False) -> None:
        """Returns once the cluster knows these tasks. It waits for no task, except in deferrals that are not
        optional."""
        self._wait_until_sent(tasks, lambda deferral: deferral.is_optional or is_cancellation)

    def wait_until_sent(self, tasks: Iterable[Task]) -> None:
        """Like :meth:`submit_now`, but does not interrupt the deferrals."""
        self._wait_until_sent(tasks, lambda _: False)

    def _wait_until_sent(self, tasks: Iterable[Task], should_interrupt: Callable[[Deferral], bool]) -> None:
        unsent = list(tasks) if self.unsent else []
        while unsent := list(filter(self.is_unsent, unsent)):
            deferrals = self._deferrals_before(unsent)
            for deferral in filter(should_interrupt, deferrals):
                deferral.is_interrupted = True
            for deferral in deferrals:
                self._session.wait_for(deferral.finished, flags=None)
            if not deferrals:
                self._flush()

    def _deferrals_before(self, tasks: Sequence[Task]) -> set[Deferral]:
        deferrals, seen, stack = set(), set(tasks), list(tasks)
        while stack:
            submission = getattr(stack.pop(), "submission", None)
            if isinstance(submission, Deferral):
                deferrals.add(submission)
            elif submission is not None:
                stack += set(submission.inputs) - seen
                seen.update(submission.inputs)
        return deferrals

    def abandon_released(self) -> None:
        """Ends the deferrals whose placeholders have all been released."""
        for deferral in list(self.running):
            placeholders = (reference() for reference in deferral.placeholders)
            if all(task is None or task.status == "cancelled" for task in placeholders):
                deferral.abandon()

    def abandon_all(self) -> None:
        """Ends the threads before the interpreter does, so that they remove their temporary files."""
        deferrals, time_left = list(self.running), deadline(_EXIT_SECONDS)
        for deferral in deferrals:
            deferral.abandon()
        for deferral in deferrals:
            deferral.finished.wait(time_left())
