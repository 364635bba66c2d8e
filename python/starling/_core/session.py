"""`Session`: submits a client's tasks, finds them by key, and cancels them.

The cluster knows tasks only by number, so the session maps Dask's keys to tasks. It holds the tasks weakly, so that a
result is released when its last future is dropped. Several clients can share one session, as they do inside a worker
process.
"""

from __future__ import annotations

import functools
import itertools
import json
import struct
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._code.sender import CodeSender
from starling._core import seen_failures
from starling._core.channel import Channel
from starling._core.computation_context import with_computation
from starling._core.deferral import Deferrals
from starling._core.finishing_calls import FinishingCalls
from starling._core.kept_calls import KeptCall
from starling._core.known_writes import KnownWrites
from starling._core.large_errors import LargeErrors
from starling._core.rpc_request import RpcRequest
from starling._core.scopes import Scopes
from starling._core.task import CANCELLED, ERROR, FINISHED, LOST, PENDING, Failure, Released, Task
from starling._protocol import wire
from starling._protocol.call_format import Input, PickledCall, with_save_request
from starling._protocol.task_keys import with_key, with_keys
from starling._protocol.wire import Buffer, Connection

if TYPE_CHECKING:
    from starling._clusters.deploy.program_watch import ProgramWatch
    from starling._computations.log import ComputationLog

_SUBMIT: Final = struct.Struct("<II")
_FIRE_AND_FORGET_BATCH_MAX: Final = 100_000
"""The maximum number of tasks per fire-and-forget request."""
_RECENT_CALLS_MAX: Final = 8192
_SCATTERED_MIN: Final = 1024 * 1024
"""The size from which a call's arguments are scattered to a worker, instead of passing through the scheduler."""


class Session(Channel):
    """The tasks of a client."""

    def __init__(self, connection: Connection, first_number: int = 1) -> None:
        # Modified only under the lock. Finalizers cannot take it, so they queue keys for removal in `_collected_keys`.
        self._by_key: dict[Any, weakref.ref[Task]] = {}
        self._collected_keys: deque[Any] = deque()
        # Tasks with a lower number were created before the last cancellation.
        self._last_cancellation = 0
        self._cancelled_results: weakref.WeakSet[Task] = weakref.WeakSet()
        self.cancel_listeners: set[Callable[[], None]] = set()
        """The callbacks to run after each :meth:`cancel`, which may also concern finished tasks."""
        self.last_retry = 0
        """The time of the last :meth:`retry`, by `seen_failures.clock`."""
        self.has_submitted = False
        """True once the client has submitted a call."""
        # Unfinished fire-and-forget tasks, kept alive so that they can be found by key.
        self._fired: set[Task] = set()
        self.has_fired = False
        """True once the client has tasks that outlive it."""
        self.no_python_reason: str | None = None
        """An explanation with advice, set while the cluster has workers, but none with this version of Python."""
        self.no_sql_reason: str | None = None
        """Why the `starling` binary cannot run queries, with advice. `None` if it can, or did not report."""
        self.counts_tasks = False
        """True if the other side counts the tasks of each computation. A sidecar process does, and a node does not."""
        self.computations: ComputationLog | None = None
        """Created by the first computation."""
        self.recent_calls: deque[tuple[Any, KeptCall]] = deque(maxlen=_RECENT_CALLS_MAX)
        """The keys and the kept arguments of the last calls of `submit` and `map`."""
        self.program_watch: ProgramWatch | None = None
        """Set if the workers are those of this program's local cluster."""
        self.code = CodeSender()
        self.deferrals = Deferrals(self)
        self.large_errors = LargeErrors(self)
        self.finishing = FinishingCalls(self)
        self.writes = KnownWrites(self)
        self.scopes = Scopes()
        super().__init__(connection, first_number)

    def submit(
        self,
        key: Any,
        call: PickledCall,
        options: bytes = b"",
        is_silent: bool = False,
        is_listed: bool = True,
        save_request: bytes | None = None,
        may_wait_for_key: bool = True,
    ) -> Task:
        """Submits a call without waiting.

        With `is_listed`, :meth:`find` can look the task up by key. `save_request` asks the worker to save the result in
        a journal. If a finishing call with the same key is still running, the new task is held back until that call has
        ended.
        """
        if is_listed and key in self.finishing.dropped_keys:
            self.finishing.expect_keys([key])
        gate = self.finishing.gate_for(key) if self.finishing.may_exist and may_wait_for_key else None
        if gate is not None or (self.deferrals.unsent and self._has_placeholder(call[1])):
            return self._buffer_call(key, call, options, is_silent, is_listed, save_request, gate)
        pieces, inputs = self.prepare_call(key, call, options, save_request)
        if not self.has_submitted:
            self._note_first_submission()
        prefix = self._prefix(options, inputs)
        task = self.new_task(key)
        if self.scopes.by_thread:
            self.scopes.own([task])
        if inputs and is_listed and (stored := [each for each in inputs if type(each) is Task and each.is_stored]):
            seen_failures.keep_inputs(task, stored)
        if inputs and self.code.has_holders:
            task.code = self.code.holder_among(inputs)
        self.keys.recent.append((task.number, key))
        self._connection.send(*wire.value_frame(wire.SUBMIT, task.number, pieces, is_silent * wire.SILENT, prefix))
        # Register the key last, or Ctrl-C could leave behind a task that was never sent.
        if is_listed:
            self.name(key, task)
        return task

    def _note_first_submission(self) -> None:
        self.has_submitted = True
        self.finishing.start_watcher()

    def submit_write(
        self, key: Any, call: PickledCall, options: bytes, is_silent: bool, request: bytes | None, gate: Task | None
    ) -> Task:
        """Submits an unlisted call of a known writer behind the result of :meth:`KnownWrites.gate`. The caller marks
        the task, in a batch with others."""
        if gate is None and self.finishing.may_exist:
            gate = self.finishing.gate_for(key)
        if gate is not None or (self.deferrals.unsent and self._has_placeholder(call[1])):
            return self._buffer_call(key, call, options, is_silent, False, request, gate, is_write=True)
        return self.submit(key, call, options, is_silent, is_listed=False, save_request=request, may_wait_for_key=False)

    def _has_placeholder(self, inputs: Sequence[Any]) -> bool:
        return any(map(self.deferrals.is_unsent, inputs))

    def _buffer_call(
        self,
        key: Any,
        call: PickledCall,
        options: bytes,
        is_silent: bool,
        is_listed: bool,
        request: bytes | None,
        gate: Task | None,
        is_write: bool = False,
    ) -> Task:
        # The buffers may belong to the program's arrays.
        copy: Any = [bytes(piece) for piece in call[0]], list(call[1])

        def send() -> Task:
            task = self.submit(
                key, copy, options, is_silent, is_listed=False, save_request=request, may_wait_for_key=False
            )
            if is_write:
                self.writes.mark([task])
            # The cluster did not know this dependent when one of its finished inputs was cancelled.
            if any(it.status == CANCELLED and it in self._cancelled_results for it in uncancelled):
                self.cancel([task])
            return task

        uncancelled = [task for task in copy[1] if task.status != CANCELLED]
        awaited = copy[1] if gate is None else [*copy[1], gate]
        task = self.deferrals.buffer(key, awaited, send, sum(map(len, copy[0])), is_write)
        if is_listed:
            self.name(key, task)
        return task

    def take_over(self, placeholder: Task, task: Task) -> Sequence[Callable[[], None]]:
        """Gives a placeholder the number and state of a task, which must not be used afterwards. Returns the callbacks
        to run."""
        with self._lock:
            if placeholder.number not in self._by_number:
                # The placeholder has been released.
                return ()
            placeholder.number, task.number = task.number, placeholder.number
            self._by_number[placeholder.number] = weakref.ref(placeholder)
            self._by_number.pop(task.number, None)
            placeholder.code, placeholder._has_stale_completion = task.code, task._has_stale_completion
            if hasattr(task, "sources"):
                placeholder.sources = task.sources
            placeholder.origins = task.origins + placeholder.origins
            if task.failure is not None and task.failure.task is not None:
                task.failure.task = weakref.ref(placeholder)
            self.finishing.renew_mark(placeholder)
            placeholder._callbacks = [*(placeholder._callbacks or ()), *(task._callbacks or ())]
            return () if task.status == PENDING else placeholder._set_done(task.status, task._value, task.failure)

    def fail_placeholder(self, placeholder: Task, problem: str) -> Sequence[Callable[[], None]]:
        """Fails a placeholder whose task could not be submitted. Returns the callbacks to run."""
        failure = Failure(errors.CLUSTER_LOST, f"{placeholder.key} could not be submitted: {problem}")
        with self._lock:
            return placeholder._set_done(failure.status, None, failure) if placeholder.status == PENDING else ()

    def submit_input_set(self, key: Any, members: Sequence[Task]) -> Task:
        """Submits an input set, which never runs or finishes. `call_format.pickle_shuffle_read` takes it."""
        if self.deferrals.unsent and self._has_placeholder(members):
            return self.deferrals.buffer(key, members, functools.partial(self.submit_input_set, key, members))
        options = b'{"is_input_set": true}'
        prefix = self._prefix(options, members)
        # A shuffle read needs the modules of the writes to load their parts.
        code = self.code.holder_for(self, [], members)
        task = self.new_task(key)
        self.scopes.own([task])
        task.code = code
        self._connection.send(*wire.value_frame(wire.SUBMIT, task.number, [], wire.SILENT, prefix))
        return task

    def prepare_call(
        self, key: Any, call: PickledCall, options: bytes = b"", request: bytes | None = None
    ) -> PickledCall:
        """Returns the call as :meth:`submit` would send it, for callers that must keep all of its inputs alive."""
        pieces, inputs = self.code.attach(self, call) if self.code.is_needed() else call
        if request is not None:
            pieces = [with_save_request(pieces[0], request), *pieces[1:]]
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
        if not self.has_submitted:
            self._note_first_submission()
        prefix = self._prefix(options, inputs)
        numbers = list(itertools.islice(self._numbers, len(keys)))
        tasks = [Task(self, number, key) for number, key in zip(numbers, keys, strict=True)]
        if (holder := self.code.holder_among(inputs)) is not None:
            for task in tasks:
                task.code = holder
        references = list(map(weakref.ref, tasks))
        self.scopes.own(tasks)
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

    def _prefix(self, options: bytes, inputs: Sequence[Input] = ()) -> bytes:
        """Encodes the options and inputs that precede a request's value. Waits until the cluster knows all inputs."""
        options = with_computation(self, options)
        prefix = _SUBMIT.pack(len(options), len(inputs)) + options
        if not inputs:
            return prefix
        self.check_inputs(inputs)
        self.finishing.may_follow_failure = True
        if self.deferrals.unsent:
            self.deferrals.submit_now(inputs)  # type: ignore[arg-type]
        return prefix + wire.pack_numbers([dependency.number for dependency in inputs])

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
        task = self.request(wire.SCATTER, key, pieces, self._prefix(options))
        task.is_stored = True
        return task

    def send_ahead(self, key: Any, pieces: Sequence[Buffer]) -> Task:
        """Scatters an unlisted value as an input of tasks that are about to be submitted."""
        task = self.scatter(key, pieces, is_listed=False)
        self.scopes.own([task])
        return task

    def request(self, kind: int, key: Any, pieces: Sequence[Buffer], prefix: bytes = b"") -> Task:
        """Sends a request whose response is a value that is not stored on any worker."""
        task = self.new_task(key)
        self._connection.send(*wire.value_frame(kind, task.number, pieces, 0, prefix))
        return task

    def run_on(self, key: Any, call: PickledCall, options: Mapping[str, Any]) -> Task:
        """Sends a call straight to the worker that the options name, without waiting."""
        return self.request(wire.RUN_ON, key, call[0], self._prefix(json.dumps(options).encode(), call[1]))

    def invoke(self, actor: str, kept_as: str | None, pieces: Sequence[Buffer]) -> Task:
        """Sends a method call to an actor, without waiting. `kept_as` is the dataset of a named actor."""
        options = json.dumps({"actor": actor, "kept_as": kept_as}).encode()
        return self.request(wire.INVOKE, f"the call of {actor}", pieces, self._prefix(options))

    def query(self, query: bytes) -> Task:
        """Starts a query without waiting. Its result is one buffer with the rows, empty if they stay on the workers."""
        task = self.new_task("query")
        self.scopes.own([task])
        self._connection.post(wire.QUERY, task.number, with_computation(self, query))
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
        """A cancelled stand-in for a task, if one of its inputs was cancelled after it had finished. The cluster
        would run that task, since it still has the input."""
        for task in inputs if self._cancelled_results else ():
            if task.status == CANCELLED and task in self._cancelled_results:
                cancelled = Released(Task(self, next(self._numbers), key))
                cancelled.failure = task.failure
                self._cancelled_results.add(cancelled)
                return cancelled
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
        if task is None or task.status in (CANCELLED, LOST):
            return None
        if task.owner is not None and task.owner != threading.get_ident():
            task.owner = None
        return task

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
            locations = self.rpc_in_slot("who_has", tasks=finished)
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
        self._prepare_cancellation(tasks)
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            self._last_cancellation = next(self._numbers)
            for task in tasks:
                self._connection.put(wire.CANCEL, task.number)
                if task.status == PENDING:
                    task._has_stale_completion = True
                    self.finishing.note_drop(task.key)
                if task.status == FINISHED:
                    self._cancelled_results.add(task)
                if task.status != LOST:
                    callbacks += task._set_done(CANCELLED, None, Failure(errors.CANCELLED, f"{task.key} was cancelled"))
        self._connection.wake()
        if self.writes.has_any:
            self.finishing.note_release()
        for callback in (*callbacks, *self.cancel_listeners):
            callback()

    def _prepare_cancellation(self, tasks: Sequence[Task]) -> None:
        """Returns once the cluster knows each of these tasks that is not cancelled yet."""
        if self.deferrals.unsent:
            self.deferrals.withdraw_writes(tasks)
            self.deferrals.submit_now([task for task in tasks if task.status != CANCELLED], is_cancellation=True)

    def cancel_unsent(self, placeholders: Sequence[Task]) -> None:
        """Cancels placeholders that the cluster will never know."""
        self._cancelled_results.update(placeholders)
        self._drop(placeholders, Failure(errors.CANCELLED, "the write was cancelled: start it again"))

    def release(self, tasks: Sequence[Task], lets_calls_finish: bool) -> None:
        """Releases tasks although something still refers to them.

        Unlike a cancellation, a release spares the tasks that other tasks need.
        """
        if not tasks or self.is_over or self._is_forked:
            return
        # A task may already be cancelled if Ctrl-C has interrupted an earlier release.
        may_leave_calls = lets_calls_finish and any(task.status in (PENDING, CANCELLED) for task in tasks)
        if may_leave_calls:
            self.finishing.mark(tasks)
        failure = Failure(errors.CANCELLED, "the task was released, since its computation has ended: start that again")
        self._drop(tasks, failure, may_leave_calls)

    def give_up_pending(self, text: str, cancels: bool) -> None:
        """Releases all pending tasks of a client that is closing, and fails their futures with this message. With
        `cancels`, neither `fire_and_forget` nor a dataset keeps them running."""
        with self._lock:
            tasks = [task for task in self._tasks() if task.status == PENDING]
            if cancels:
                for task in tasks:
                    self._connection.put(wire.CANCEL, task.number)
        self._drop(tasks, Failure(errors.CLUSTER_LOST, text))

    def _drop(self, tasks: Sequence[Task], failure: Failure, may_leave_calls: bool = False) -> None:
        callbacks: list[Callable[[], None]] = []
        with self._lock:
            # Release in reverse order, so that no later task starts in the slot that an earlier one has just freed.
            for task in reversed(tasks):
                self._connection.release(task.number)
                self._by_number.pop(task.number, None)
                while task._fetches:
                    task._fetches.popleft().arrive(None, failure)
                callbacks += task._set_done(failure.status, None, failure)
        self.deferrals.abandon_released()
        if may_leave_calls:
            self.finishing.note_release()
        for callback in callbacks:
            callback()

    def retry(self, tasks: Sequence[Task]) -> None:
        """Reruns tasks that are done."""
        # The cluster does not know a write that was cancelled before it was sent.
        tasks = [task for task in tasks if not isinstance(task, Released) and task.number in self._by_number]
        if self.finishing.has_new_drops:
            self.finishing.note_release()
        if self.finishing.may_exist and self.finishing.exist():
            # The cluster might run an input again on one worker while another is still finishing it.
            repeated = set(self.rpc("dependencies", tasks=[task.number for task in tasks]))
            self.finishing.wait_for(lambda call: call.number in repeated)
        if tasks:
            self.last_retry = next(seen_failures.clock)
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
        if self.finishing.may_exist:
            self.finishing.stop()
        self._prepare_cancellation(tasks)
        self.rpc("restart", timeout)
        self.code.note_restart()
        failure = Failure(errors.CANCELLED, "the task was dropped by a restart: submit it again")
        with self._lock:
            callbacks = [callback for task in tasks for callback in task._set_done(CANCELLED, None, failure)]
        for callback in callbacks:
            callback()
