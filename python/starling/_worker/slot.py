"""A slot: a worker process that runs a node's Python tasks.

The node starts it, and kills it when a task times out or must be stopped.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import json
import math
import os
import platform
import select
import socket
import sys
import threading
import time
import traceback
import types
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NoReturn

from starling import errors
from starling._code import importer, outdated_forks
from starling._core import kernel_library, open_clients, task_context, thread_context
from starling._core.session import Session
from starling._core.task_context import functions_by_thread
from starling._core.task_context import get_worker as get_worker
from starling._dask_compat import patching
from starling._protocol import (
    bundle_format,
    call_bundles,
    call_format,
    fresh_lists,
    full_collections,
    main_thread,
    pinned_results,
    task_keys,
    unneeded,
    wire,
)
from starling._protocol.read_only import ReadOnly
from starling._protocol.wire import Connection, Received, ReceivedFrame, Value
from starling._worker import (
    events,
    heap,
    host_variables,
    input_cache,
    job_signals,
    lifeline,
    profiler,
    received_bundles,
    run_calls,
    stack_history,
    task_folders,
)
from starling._worker.actor_host import ActorHost
from starling._worker.call_threads import CallThreads
from starling._worker.events import notify_sender, send_patch_warnings, to_node
from starling._worker.failures import raised_frame, reschedule_request, unneeded_frame
from starling._worker.prefetch import PrefetchBuffer, ReceivedCall
from starling._worker.sample_clock import task_starts
from starling._worker.shared_arrays import shared_arrays
from starling._worker.store_waits import raster_options
from starling._worker.worker_info import Worker as Worker
from starling.actor import ActorInfo
from starling.plugins import _executions
from starling.plugins import _host as plugin_host
from starling.plugins._preload import Preload

if TYPE_CHECKING:
    from starling._resume.recording import Recording
    from starling._worker.environment_processes import EnvironmentProcesses
    from starling._worker.store_waits.lending import Lender
    from starling._worker.store_waits.turns import Turns
    from starling.client import Client
_SLOT_FRAME_KINDS: Final = (
    wire.HELLO,
    wire.CANCEL,
    wire.INPUT,
    wire.INPUTS,
    wire.RUN,
    wire.INVOKE,
    wire.UNPIN,
    wire.SET_UP,
)
"""The frame kinds addressed to the slot itself, rather than to a client inside it."""
_IMPORT_SECONDS_MIN: Final = 0.05
_OPEN_INPUTS_MAX: Final = 32
"""The number of a task's inputs that may keep a descriptor open until they are loaded."""
_FLAGS_OFFSET: Final = 2
"""The position of the flags byte in the header of a serialized call. See `_protocol/call_format.py`."""


class Slot:
    """Runs the tasks received over the connection, one at a time. While a task is blocked on other tasks or waits for
    an object store, the next one starts on another thread."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._inputs: list[Received] = []
        self._lock = threading.Lock()
        # The number of each running task, by thread id.
        self._running: dict[int, int] = {}
        # Until a task uses a client, the main thread reads the connection itself, which saves a context switch per
        # task.
        self._threads: CallThreads | None = None
        self._lender: Lender | None = None
        self._session: Session | None = None
        self._client: Client | None = None
        # The node queues the next tasks here while one is running.
        self._prefetch: PrefetchBuffer | None = None
        # The buffer needs two file descriptors. That of its shared memory arrives first, and is kept here until that of
        # its pipe follows.
        self._prefetch_memory = -1
        self._poller = select.poll()
        self._profiles: socket.socket | None = None
        # The modules that the running tasks use, by thread id.
        self._uses: dict[int, list[importer.Use]] = {}
        # The last step that each thread has reported, as (task number, step number), by thread id.
        self._steps: dict[int, tuple[int, int]] = {}
        self._hello: dict[str, Any] = {}
        self._process_number: int | None = None
        self._preload_variables: dict[str, str] = {}
        self._environments: EnvironmentProcesses | None = None
        # The body of the SET_UP frame that has announced the next call.
        self._announcement: bytes | None = None
        self.worker = Worker({})
        self.turns: Turns | None = None
        """Set once a task has used an object store."""
        self.invoke: Callable[[ReceivedFrame], None] | None = None
        """In an actor's process: handles its calls."""

    def serve(self, set_up_error: str | None = None) -> None:
        """Runs tasks until the node closes the connection. After a `set_up_error`, the node sends none."""
        set_up_error = set_up_error or self._preload()
        self._connection.put(wire.HELLO, 0, hello(set_up_error).encode())
        self._connection.flush()
        while self._threads is None:
            if self._prefetch is not None and self._wait_for_prefetched(self._prefetch):
                self._prefetch.serve(self._run, self._connection.write, lambda: self._threads is None)
            elif frames := self._connection.receive():
                self._handle_frames(frames)
            else:
                return
        if self.turns is not None:
            # If a prefetched task has started the threads, `_run` has not ended that task's turn.
            self.turns.end()
        self._threads.serve_on_main_thread()

    def _preload(self) -> str | None:
        """Runs the preload scripts, and returns their error. They need the node's handshake, whose last frame carries
        the event socket."""
        if (preload := Preload.take_from_environment()).scripts:
            while not to_node.is_open and (frames := self._connection.receive()):
                self._handle_frames(frames)
            self._preload_variables = preload.environment()
            return preload.run(self.worker)
        return None

    def _wait_for_prefetched(self, prefetch: PrefetchBuffer) -> bool:
        """Waits for the node. True if the next task is in the prefetch buffer, and the socket has no earlier frames."""
        if self._inputs:
            return False
        if not (ready := self._poller.poll(heap.IDLE_SECONDS * 1000)):
            heap.release_freed_memory()
            ready = self._poller.poll()
        # The connection was registered last, so if it is ready, it comes last in the list.
        return ready[-1][0] == prefetch.spans.fileno()

    def _handle_frames(self, frames: list[ReceivedFrame]) -> None:
        """Handles frames from the socket, and runs the tasks among them."""
        for frame in frames:
            if call := self._handle_frame(frame):
                self._run_and_report(call)

    def _run_and_report(self, call: ReceivedCall) -> None:
        try:
            frame, descriptor = self._run(*call)
            if outdated_forks.is_outdated and not outdated_forks.has_subprocess():
                frame = wire.with_flag(frame, wire.OUTDATED_FORK)
            self._connection.write(frame, descriptor)
        finally:
            # The turn ends only after the result is sent. Otherwise the next task could crash the process first, and
            # this one would have to run again.
            if self.turns is not None:
                self.turns.end()

    def _handle_frame(self, frame: ReceivedFrame) -> ReceivedCall | None:
        """Handles a frame from the node. Returns a call once it has arrived with all its inputs."""
        if self._environments is not None and self._environments.take(frame):
            return None
        if frame.kind in (wire.INPUT, wire.INPUTS):
            self._inputs += wire.inputs_of(frame)
            if len(self._inputs) > _OPEN_INPUTS_MAX and isinstance(last := self._inputs[-1], Value):
                last.attach()
        elif frame.kind == wire.RUN:
            inputs, self._inputs = self._inputs, []
            return frame.number, Value(frame.body, frame.descriptor), inputs
        elif frame.kind == wire.HELLO:
            self._hello = json.loads(frame.body)
            # Release 0.5.0 has added this field without changing the version of the protocol.
            if "finishes_writes" not in self._hello:
                raise errors.VersionMismatch(
                    "this worker's binary is older than 0.5.0: install it and this package from the same release"
                )
            self._process_number = self._hello.get("process_number")
            self.worker = Worker(self._hello)
            _executions.node_process = self._hello.get("node_process", _executions.node_process)
            heap.keep_freed_memory(self.worker.memory_limit, self.worker.nthreads)
        elif frame.kind == wire.INVOKE and self.invoke is not None:
            self.invoke(frame)
        elif frame.kind == wire.SET_UP:
            self._announcement = bytes(frame.body)
        elif frame.kind == wire.UNPIN:
            pinned_results.unpin(frame.body)
            input_cache.release(frame.body)
        elif frame.kind == wire.LIFELINE:
            lifeline.hold(frame.descriptor)
        elif frame.kind == wire.PROFILE:
            self._profiles = socket.socket(fileno=frame.descriptor)
            profiler.start(self._profiles, functions_by_thread, self._running)
        elif frame.kind == wire.EVENTS:
            to_node.open(frame.descriptor)
        elif frame.kind == wire.ALLOCATOR:
            shared_arrays.library_descriptor = frame.descriptor
        elif frame.kind == wire.KERNELS:
            kernel_library.receive(frame.descriptor)
        elif frame.kind == wire.LOANS:
            shared_arrays.socket_descriptor = frame.descriptor
        elif frame.kind == wire.PREFETCH:
            self._prefetch_memory = frame.descriptor
        elif frame.kind == wire.AHEAD:
            self._prefetch = PrefetchBuffer(self._prefetch_memory, frame.descriptor)
            for connection in (self._prefetch.spans, self._connection):
                self._poller.register(connection.fileno(), select.POLLIN)
        elif frame.kind == wire.CANCEL:
            if self.turns is None:
                self._interrupt(frame.number)
            else:
                self.turns.cancel(frame.number, functools.partial(self._interrupt, frame.number))
            # Without this acknowledgement, the node kills this process.
            self._connection.post(wire.GOES_ON, frame.number)
        return None

    def _interrupt(self, task: int) -> None:
        for thread, number in list(self._running.items()):
            if number != task:
                continue
            if self._lender is None:
                self._raise_in(thread)
            else:
                self._lender.interrupt(thread, self._raise_in)

    def _raise_in(self, thread: int) -> None:
        raised = ctypes.py_object(errors.FutureCancelledError)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), raised)
        if self._client is not None:
            self._client._session.interrupt(thread)

    def _run(self, number: int, call: Received, inputs: list[Received]) -> tuple[bytes, int]:
        """Runs a task on this thread. Returns the completion frame and its descriptor."""
        thread = threading.get_ident()
        self._running[thread] = number
        received_bundles.tasks_started += 1
        task_starts[thread] = time.monotonic()
        # Until the function is known, the profiler attributes the time to deserialization.
        functions_by_thread[thread] = call_format.load_call
        whole_call = task_keys.whole_call(call, inputs) if inputs else call
        task_keys.calls_by_thread[thread] = [whole_call]
        if host_variables.PATH:
            host_variables.refresh()
        if not stack_history.is_sampling:
            stack_history.start()
        if job_signals.received and len(self._running) == 1:
            job_signals.received.clear()
        recording = None
        try:
            if self.turns is not None:
                self.turns.begin(number)
            flags = whole_call[_FLAGS_OFFSET] if isinstance(whole_call, bytes) else whole_call.peek(_FLAGS_OFFSET) or 0
            announcement = self._take_announcement() if flags & call_bundles.SETS_UP else None
            if flags & call_bundles.HAS_BUNDLE and (attachment := call_bundles.attachment_of(call, inputs)):
                bundle = received_bundles.resolve(attachment.encoded)
                if bundle.environment is not None and not self._is_environment_child:
                    if attachment.input_index is not None:
                        inputs[attachment.input_index] = bundle.encoded
                    processes = self._environment_processes()
                    return processes.run(bundle, attachment.sets_up, announcement, number, call, inputs)
                # Only the calls of `run` and of plugins have their bundle in a trailer.
                task_folders.enter(thread, bundle.details.folder, self._running, attachment.input_index is None)
                self._uses[thread] = [importer.Use(bundle, notify_sender, attachment.sets_up)]
            else:
                if importer.has_unused:
                    importer.hide_unused()
                if task_folders.is_used:
                    task_folders.resume(thread)
            if flags & call_format.SAVE_REQUEST_FLAGS == call_format.HAS_SAVE_REQUEST:
                recording = _recording_class()(whole_call)
            if flags & call_bundles.SETS_UP:
                execute = functools.partial(_execute_call, number, call, inputs, thread, recording)
                with outdated_forks.SetUpWatch():
                    return execute() if announcement is None else run_calls.execute_announced(announcement, execute)
            if plugin_host.observers and (key := task_keys.observed_key(whole_call)) is not None:
                with plugin_host.observed(key):
                    return _execute_call(number, call, inputs, thread, recording)
            return _execute_call(number, call, inputs, thread, recording)
        except unneeded.TaskUnneeded:
            return unneeded_frame(number), -1
        except BaseException as error:
            job_signals.end_process_if_received()
            if thread in self._uses:
                self._uses[thread][-1].explain(error)
            name = call_format.name_of(functions_by_thread[thread])
            key = task_keys.take_failed_key(thread)
            return raised_frame(number, error, name, reschedule_request(error, whole_call), key), -1
        finally:
            if recording is not None:
                recording.close()
            if raster_options.left_open:
                raster_options.publish(thread)
            if stack_history.import_seconds:
                self._report_imports(number, stack_history.import_seconds.pop(thread, 0.0))
            for after_task in task_context.after_each_task:
                after_task()
            if patching.unsent_warnings:
                send_patch_warnings()
            del self._running[thread], functions_by_thread[thread], task_keys.calls_by_thread[thread]
            del task_starts[thread]
            if task_folders.is_used:
                task_folders.leave(thread)
            if unneeded.tasks:
                unneeded.tasks.pop(thread, None)
            if self._uses:
                for use in reversed(self._uses.pop(thread, ())):
                    use.close()
            if shared_arrays.is_allocating:
                shared_arrays.release()
            if to_node.needs_flush:
                to_node.flush()
            if self._threads is not None:
                self._threads.mark_idle()
            elif self.turns is not None:
                self.turns.end()

    def _take_announcement(self) -> bytes | None:
        announcement, self._announcement = self._announcement, None
        return announcement

    def _report_imports(self, task: int, seconds: float) -> None:
        if seconds >= _IMPORT_SECONDS_MIN and self._process_number is not None and "takes_import_times" in self._hello:
            event_socket = events.current()
            event_socket.report_imports(self._process_number, task, seconds)
            event_socket.flush()

    @property
    def _is_environment_child(self) -> bool:
        """True if another slot has started this process, to run tasks in a client's own Python environment."""
        # Only a parent slot adds this field to the handshake. See `environment_processes.py`.
        return "first_number" in self._hello

    @property
    def memory_share(self) -> float:
        """This process's share of its worker's memory limit, in bytes."""
        return (self.worker.memory_limit or math.inf) / max(1, self.worker.nthreads)

    def start_turns(self, turns_class: type[Turns]) -> Turns | None:
        """Makes tasks take turns: one computes while the others wait for object stores. This thread's task goes first.

        A child process for a client's environment does not use turns, since the next task may run in another child.
        """
        if self.turns is None and not self._is_environment_child and len(self._running) == 1:
            turns = turns_class(self._report_store_wait, self.memory_share)
            turns.begin(self._running[main_thread.task_thread()])
            self.turns = turns
        return self.turns

    def expect_store_waits(self) -> None:
        """Prepares for tasks that wait for object stores.

        Each later task runs on a thread of its own, where it can wait without blocking the others. It still runs the
        user's code on the main thread, which it borrows from the `Lender`.
        """
        with self._lock:
            if self._lender is None:
                from starling._worker.store_waits.lending import Lender

                heap.share_arenas()
                self._start_session()
                assert self._threads is not None
                self._lender = main_thread.router = Lender(self._threads, _exit_child)
            assert self._threads is not None
            self._threads.reserve_main_thread()

    def session(self) -> Session | None:
        """Returns the session through which Starling itself sends requests to the cluster.

        Only a task's thread can start the session. Other threads get `None` until then, and a forked child always does.
        """
        if task_context.is_forked:
            return None
        with self._lock:
            return self._start_session() if main_thread.task_thread() in self._running else self._session

    def _report_store_wait(self, kind: int, task: int) -> None:
        self._connection.post(kind, task, flags=wire.FOR_STORE | wire.SECEDES | wire.NOT_FOR_TASKS)

    def traffic_reporter(self) -> Callable[[Mapping[str, float]], None] | None:
        """Returns a function that reports object store traffic, and attributes it to the job of this thread's task.

        That function may be called from any thread.
        """
        task = self._running.get(main_thread.task_thread())
        if self._process_number is None or task is None:
            return None
        return functools.partial(events.current().report_store_traffic, self._process_number, task)

    def report_step(self) -> None:
        """See `task_keys.report_step`."""
        if self._hello.get("counts_steps") and not task_context.is_forked:
            number = self._running[thread := main_thread.task_thread()]
            last_number, last_step = self._steps.get(thread, (None, 0))
            step = last_step + 1 if last_number == number else 0
            self._steps[thread] = (number, step)
            self._connection.write(
                wire.encode_frame(ReceivedFrame(wire.STEP, 0, number, step.to_bytes(4, "little"), -1)), -1
            )

    def report_native_calls(self, calls: Sequence[object]) -> None:
        """See `_blocks/counts.py`."""
        task = self._running.get(main_thread.task_thread())
        if self._process_number is not None and task is not None:
            events.current().report_native_calls(self._process_number, task, calls)

    def add_modules(self, bundle: bundle_format.Bundle) -> None:
        """Lets the task on this thread, if any, import the modules of a bundle.

        If the task already has a module of the same name, it keeps its own version.
        """
        if (thread := main_thread.task_thread()) in self._running:
            own = bundle_format.running.get() or bundle_format.Bundle(bundle.sender, {}, None)
            if not bundle.sources.keys() <= own.sources.keys():
                merged = bundle_format.Bundle(own.sender, {**bundle.sources, **own.sources}, own.environment)
                self._uses.setdefault(thread, []).append(importer.Use(merged, notify_sender))

    def _environment_processes(self) -> EnvironmentProcesses:
        if thread_context.slot.get() is not None:
            raise errors.StarlingError("a worker with processes=False cannot run tasks in the environment of a client")
        from starling._worker.environment_processes import EnvironmentProcesses

        with self._lock:
            if self._environments is None:
                self._environments = EnvironmentProcesses(self._hello, self._preload_variables, self._relay)
            return self._environments

    def _relay(self, frame: ReceivedFrame) -> None:
        """Forwards a frame from an environment's child process to the node.

        Except for step reports, these frames come from a client in the child. This process then needs a client too,
        whose reader thread passes the node's replies back.
        """
        if frame.kind == wire.STEP:
            return self._connection.write(wire.encode_frame(frame), -1)
        self.client()
        if frame.kind == wire.WAITS and self.turns is not None:
            self.turns.block(frame.number, frame.flags)
        self._connection.send(wire.encode_frame(frame), frame.descriptor)

    def forked(self) -> None:
        """In a child forked by a task: closes its copies of the sockets, which belong to the parent."""
        task_context.is_forked = True
        self._connection.forget()
        for other in (self._prefetch.spans if self._prefetch else None, self._profiles):
            if other is not None:
                other.close()

    def client(self) -> Client:
        """The client for tasks, created on first use."""
        if task_context.is_forked:
            raise errors.ClusterLost("this process was forked from a task: use the client in the task itself")
        with self._lock:
            if self._client is None:
                if not self._running:
                    raise ValueError("no task runs in this process: use the client only while one does")
                self._client = open_clients.client_class._of_session(self._start_session())
            return self._client

    def _start_session(self) -> Session:
        """From now on a thread reads the connection, so that tasks can begin while others wait. Needs the lock."""
        if self._session is None:
            session = self._session = Session(self._connection, self._hello.get("first_number", 1))
            session.finishing.lists_other_jobs = "lists_unneeded_calls" in self._hello
            session.code.is_in_task = True
            session.before_waiting = self._report_blocked
            self._threads = CallThreads(self._run_and_report)
            # Prefetching stops here. The first client frame signals that to the node.
            self._connection.post(wire.RELEASE, 0)
            threading.Thread(target=self._read, args=(session, self._threads), daemon=True).start()
        return self._session

    def start_actor(self, name: str, make: Callable[[], Any]) -> ActorInfo:
        """Turns this slot into the host of an actor."""
        # With a client, a reader thread polls the connection continuously, so that calls can overlap.
        self.client()
        self._connection.start_writer()
        host = ActorHost(name, make, self._connection)
        self.invoke = host.take
        if (thread := thread_context.slot.get()) is not None:
            thread.exits.callback(host.close)
            # Breaks a reference cycle that would keep the actor alive until the garbage collector runs.
            thread.exits.callback(setattr, self, "invoke", None)
        return host.info

    def _read(self, session: Session, threads: CallThreads) -> None:
        try:
            while frames := self._connection.receive():
                for frame in frames:
                    if frame.kind in _SLOT_FRAME_KINDS and (call := self._handle_frame(frame)):
                        threads.submit(call)
                replies = [frame for frame in frames if frame.kind not in _SLOT_FRAME_KINDS]
                if self._environments is not None:
                    self._environments.pass_replies(replies)
                session.handle(replies)
                # Drop the replies and the call before waiting for more frames, since they may hold large values.
                del replies
                call = None
        finally:
            threads.close()
            session.lose("the node of this task has exited")

    def _report_blocked(self, flags: int) -> Callable[[], None] | None:
        """Reports a blocked task to the node, which then sends another. Returns the callback that reports its
        resumption."""
        running = dict(self._running)
        for thread in task_context.paused_threads.copy():
            running.pop(thread, None)
        # Any other thread is attributed to the most recent task.
        thread = task_context.on_behalf_of.get(main_thread.task_thread())
        task = running.get(thread) or max(running.values(), default=None)
        if task is None:
            return None
        if self.turns is not None:
            self.turns.block(task, flags)
        self._connection.post(wire.WAITS, task, flags=flags)
        # A task that has seceded keeps running, and so keeps its folder.
        blocked = [] if flags & wire.SECEDES else [thread for thread, number in running.items() if number == task]
        task_folders.blocked_threads.update(blocked)

        def report_resumed() -> None:
            self._connection.post(wire.GOES_ON, task, flags=flags & wire.SECEDES)
            for thread in blocked:
                task_folders.resume(thread)

        return report_resumed


def _report_step() -> None:
    if (slot := task_context.current_slot()) is not None:
        slot.report_step()


task_keys.report_step = _report_step


@functools.cache
def _recording_class() -> type[Recording]:
    from starling._resume.recording import Recording

    return Recording


def _execute_call(
    number: int,
    call: Received,
    inputs: list[Received],
    thread: int,
    recording: Recording | None,
    wrap: run_calls.Wrap | None = None,
) -> tuple[bytes, int]:
    """Runs a call on this thread, by the function that `wrap` returns for its own. Returns the frame with its result,
    and the frame's descriptor."""
    try:
        function, (args, kwargs) = main_thread.on_main(call_format.load_call)(call, inputs, input_cache.load)
    except ModuleNotFoundError as error:
        advice = importer.MISSING_MODULE_ADVICE
        raise ModuleNotFoundError(f"{error}, which the task needs: {advice}", name=error.name) from None
    except AttributeError as error:
        if "__main__" not in str(error):
            raise
        advice = "move it into a module, or create a local cluster under `if __name__ == '__main__':` in a script"
        raise AttributeError(f"{error}: it cannot be sent with its code; {advice}") from None
    inputs.clear()
    if fresh_lists.kept:
        fresh_lists.kept.clear()
    if full_collections.deferred_until:
        full_collections.resume_if_due()
    functions_by_thread[thread] = function
    if unneeded.tasks:
        unneeded.check()
    try:
        result = main_thread.routed(function if wrap is None else wrap(function))(*args, **kwargs)
        if type(result) is types.CoroutineType:
            import asyncio

            result = main_thread.on_main(asyncio.run)(result)
    except BaseException as error:
        if task_context.is_forked:
            _exit_child(error)
        raise
    if task_context.is_forked:
        _exit_child(SystemExit())
    del args, kwargs
    if type(result) is fresh_lists.Intermediate:
        result = result.pack()
    try:
        pieces, flags = main_thread.on_main(call_format.result_pieces)(result)
    except TypeError as error:
        reason = f"the result of {call_format.name_of(function)}: {error}"
        if isinstance(result, call_format.Parts):
            raise TypeError(reason) from error.__cause__
        if recording is not None:
            recording.finish_unpicklable()
        result = result.value if isinstance(result, ReadOnly) else result
        return wire.value_frame(wire.RETURN, number, [pinned_results.pin(result, reason, get_worker().id)])
    del result
    if recording is not None:
        recording.finish(() if flags else pieces)
    return wire.value_frame(wire.RETURN, number, pieces, flags, b"", shared_arrays.share)


def _exit_child(error: BaseException) -> NoReturn:
    """Exits a forked child that has returned from its task's function, as an uncaught `error` would exit a program."""
    code = 1
    try:
        if not isinstance(error, SystemExit):
            traceback.print_exception(error)
        elif error.code is None or isinstance(error.code, int):
            code = (error.code or 0) & 0xFF
        else:
            print(error.code, file=sys.stderr)
    finally:
        os._exit(code)


def hello(set_up_error: str | None = None) -> str:
    """The handshake message that this process sends to its node."""
    fields = {"protocol": wire.PROTOCOL, "python": platform.python_version()}
    return json.dumps(fields if set_up_error is None else {**fields, "set_up_error": set_up_error})


def serve(connection: Connection, set_up_error: str | None) -> None:
    """Runs the tasks that come over this connection until the node closes it."""
    slot = task_context.process_slot = Slot(connection)
    os.register_at_fork(after_in_child=slot.forked)
    job_signals.install()
    # The node may exit while a task runs.
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):
        slot.serve(set_up_error)
