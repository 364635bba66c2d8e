"""Runs the tasks of a cluster with `processes=False` in threads of the program.

Each thread serves a socket as a worker process does, but leaves process-wide state untouched: signals, `__main__`,
allocators, exit handlers, streams and the environment. `crates/pyhost/src/threads.rs` is the other side.
"""

from __future__ import annotations

import contextlib
import contextvars
import json
import logging
import os
import socket
import struct
import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling import _os, errors
from starling._clusters.deploy.companion import Companion
from starling._core import kernel_library, open_clients, task_context, task_options, thread_context
from starling._core.task_context import functions_by_thread
from starling._core.thread_frames import current_frames
from starling._protocol import pinned_results, wire
from starling._protocol.wire import Connection, Received, ReceivedFrame
from starling._worker import events, input_cache, profiler, slot, task_threads
from starling._worker.prefetch import ReceivedCall
from starling._worker.worker_info import Worker
from starling.plugins import _host as plugin_host
from starling.plugins._preload import Preload

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling.client import Client
    from starling.cluster import Cluster

_logger: Final = logging.getLogger("starling.worker")
_POOL_POLL_SECONDS: Final = 0.25
"""The interval at which a task's blocked helper thread checks for other tasks that it may be holding up."""


class ThreadHost:
    """The threads and workers of one cluster. The companion (the `starling client` subprocess, which hosts the
    cluster's nodes) requests threads over a socket."""

    def __init__(self, folder: str, preload: Preload, owner: Worker | None = None) -> None:
        self.folder, self.preload = folder, preload
        self.owner = owner
        """The `Worker` that the program has started, if the companion hosts only that."""
        node_socket, self._companion_socket = _os.stream_pair()
        self._connection = Connection(node_socket)
        self._lock = threading.Lock()
        self._workers: dict[str, ThreadWorker] = {}
        self.slots: set[ThreadSlot] = set()
        self._is_closed = False
        self.cluster: Cluster | None = None
        self._task_client: Client | None = None

    def start_companion(
        self, arguments: list[str], timeout: float | None, environment: dict[str, str], ticket: str | None = None
    ) -> Companion:
        """Starts the companion whose workers get their threads here. If that fails, this host closes."""
        try:
            with self._companion_socket:
                descriptor = self._companion_socket.fileno()
                return Companion([*arguments, f"--threads-fd={descriptor}"], timeout, environment, ticket, [descriptor])
        except BaseException:
            self.close()
            raise

    def start(self, session: Session, cluster: Cluster | None = None) -> None:
        """Begins to serve a companion that is running."""
        self.session, self.cluster = session, cluster
        session.before_waiting = self._before_waiting
        task_threads.track(self)
        threading.Thread(target=self._serve, name="starling-threads", daemon=True).start()

    def _serve(self) -> None:
        with contextlib.closing(self):
            while frames := self._connection.receive():
                for frame in frames:
                    self._handle_frame(frame)

    def _handle_frame(self, frame: ReceivedFrame) -> None:
        if frame.kind == wire.HELLO:
            node_socket = socket.socket(fileno=frame.descriptor)
            # The program may have set a default timeout for sockets.
            node_socket.setblocking(True)
            try:
                threading.Thread(
                    target=ThreadSlot(Connection(node_socket), self).serve, name="starling-task", daemon=True
                ).start()
            except RuntimeError as error:
                node_socket.close()
                _logger.error("no thread can be started for a task: %s", error)
        elif frame.kind == wire.UNPIN:
            pinned_results.unpin(frame.body)
            input_cache.release(frame.body)
        elif frame.kind == wire.CANCEL and (worker := self._workers.get(frame.body.decode())):
            # Plugin teardown may be slow.
            threading.Thread(target=worker.close, name="starling-teardown", daemon=True).start()

    def _before_waiting(self, flags: int) -> Callable[[], None] | None:
        if (current := thread_context.slot.get()) is not None:
            return current._report_blocked(flags)
        if (origin := task_threads.origin.get()) is None:
            return None
        resume = origin.slot._report_blocked(flags) if origin.slot.task == origin.task else None
        wait_finished = threading.Event()
        threading.Thread(
            target=self._free_blocked, args=(flags, wait_finished), name="starling-pool", daemon=True
        ).start()

        def end() -> None:
            wait_finished.set()
            if resume is not None:
                resume()

        return end

    def _free_blocked(self, flags: int, wait_finished: threading.Event) -> None:
        """Frees the slots of tasks that are blocked in `threading`, until `wait_finished` is set.

        The waiting thread may belong to a pool that also serves tasks other than the one that started it.
        """
        freed: set[tuple[ThreadSlot, int | None]] = set()
        with contextlib.ExitStack() as resumptions:
            while not wait_finished.wait(_POOL_POLL_SECONDS):
                blocked = _blocked_threads()
                for other in list(self.slots):
                    is_new = other.thread in blocked and (other, other.task) not in freed
                    if is_new and (resume := other._report_blocked(flags)):
                        freed.add((other, other.task))
                        resumptions.callback(resume)

    def worker(self, hello: dict[str, Any]) -> ThreadWorker:
        """Returns the worker described by a handshake, creating it if necessary."""
        with self._lock:
            if self._is_closed:
                raise errors.ClusterLost("the cluster is closed")
            if hello["node"] not in self._workers:
                self._workers = {id: worker for id, worker in self._workers.items() if id in thread_context.workers}
                self._workers[hello["node"]] = ThreadWorker(hello, self)
            return self._workers[hello["node"]]

    def client(self) -> Client:
        """The client for tasks. As in Dask, it is the program's own client, if that is the default and is
        synchronous."""
        session, default = self.session, open_clients.default()
        if default is not None and default._session is session and not default._is_async:
            return default
        with self._lock:
            if session.is_over:
                raise errors.ClusterLost("the cluster of this task is closed")
            if self._task_client is None:
                self._task_client = open_clients.client_class._without_subscriptions(session, self.cluster)
            return self._task_client

    def close_workers(self) -> None:
        """Tears down the plugins, which may still use the cluster."""
        with self._lock:
            self._is_closed = True
        for worker in list(self._workers.values()):
            worker.close()

    def close(self) -> None:
        """Frees the remaining resources after the companion has exited. Does not wait for running tasks."""
        self.close_workers()
        task_threads.untrack(self)
        input_cache.clear()
        with self._lock:
            client, self._task_client = self._task_client, None
        if client is not None:
            open_clients.remove(client)
        self._connection.close()
        self._connection.forget()
        self._companion_socket.close()
        for entry in [entry for entry in sys.path if isinstance(entry, str) and entry.startswith(self.folder)]:
            # Uploads have added these.
            with contextlib.suppress(ValueError):
                sys.path.remove(entry)


class ThreadWorker:
    """What the threads of one worker share."""

    def __init__(self, hello: dict[str, Any], host: ThreadHost) -> None:
        self.host, self.info = host, host.owner or Worker(hello)
        if host.owner is not None:
            host.owner._describe(hello)
        self.events, self.plugins = events.EventSocket(), plugin_host.PluginState()
        self.info.state.tasks = self.plugins.tasks
        self.exits = contextlib.ExitStack()
        """What :func:`thread_context.at_exit` has registered."""
        self._starting, self._closing = threading.Lock(), threading.RLock()
        self._is_started = False
        self.preload_error: str | None = None
        thread_context.workers[self.info.id] = self
        events.capture_worker_logs(True)

    def start(self, events_descriptor: int) -> None:
        """Accepts a new thread's event socket. The first thread runs the preload scripts, while the others wait."""
        with self._starting:
            if self._is_started:
                return events.refuse(events_descriptor)
            self._is_started = True
            self.events.attach(events_descriptor)
            self.preload_error = self.host.preload.run(self.info)

    def close(self) -> None:
        """Runs the teardown that process exit would run for a worker process."""
        with self._closing:
            if self.info.id in thread_context.workers:
                contextvars.Context().run(self._close)

    def _close(self) -> None:
        thread_context.worker.set(self)
        try:
            plugin_host.tear_all_down()
            self.exits.close()
        except Exception:
            _logger.exception("the teardown of %s has failed", self.info.name)
        finally:
            thread_context.workers.pop(self.info.id, None)
            events.capture_worker_logs(bool(thread_context.workers))
            Worker._instances.discard(self.info)
            pinned_results.unpin_all(self.info.id)
            self.events.close()


class ThreadSlot(slot.Slot):
    """A thread that runs one task at a time. While that task is blocked, the node requests another thread."""

    def __init__(self, connection: Connection, host: ThreadHost) -> None:
        super().__init__(connection)
        Worker._instances.discard(self.worker)
        self._host = host
        self._is_client = False
        self.exits = contextlib.ExitStack()
        """Cleanup to run when this slot exits, such as closing its actor."""
        self.thread: int | None = None

    @property
    def task(self) -> int | None:
        """The number of the task that runs."""
        return max(dict(self._running).values(), default=None)

    def serve(self, set_up_error: str | None = None) -> None:
        """Runs tasks until the node closes the connection, which it may do in the middle of one."""
        thread_context.slot.set(self)
        thread_context.threads.add(threading.current_thread())
        self.thread = threading.get_ident()
        self._host.slots.add(self)
        with self.exits, contextlib.suppress(OSError, errors.ClusterLost):
            self.exits.callback(self._host.slots.discard, self)
            self.exits.callback(self._connection.forget)
            self.exits.callback(self._connection.close)
            while frames := self._connection.receive():
                self._handle_frames(frames)
                # They may hold large values.
                del frames

    def _handle_frame(self, frame: ReceivedFrame) -> ReceivedCall | None:
        if frame.kind == wire.HELLO:
            hello = json.loads(frame.body)
            self._process_number = hello.get("process_number")
            self._thread_worker = self._host.worker(hello)
            self.worker = self._thread_worker.info
            thread_context.worker.set(self._thread_worker)
        elif frame.kind == wire.PROFILE:
            requests = socket.socket(fileno=frame.descriptor)
            profiler.start(requests, functions_by_thread, self._running, threading.get_ident())
        elif frame.kind == wire.EVENTS:
            self._thread_worker.start(frame.descriptor)
            self._connection.put(wire.HELLO, 0, slot.hello(self._thread_worker.preload_error).encode())
            self._connection.flush()
        elif frame.kind == wire.KERNELS:
            kernel_library.receive_contents(frame.descriptor)
        elif frame.kind == wire.PRIORITY:
            task_options.base_priority.set(struct.unpack("<i", frame.body)[0])
        else:
            return super()._handle_frame(frame)
        return None

    def _run(self, number: int, call: Received, inputs: list[Received]) -> tuple[bytes, int]:
        completion = super()._run(number, call, inputs)
        if self._thread_worker.events.needs_flush:
            self._thread_worker.events.flush()
        return completion

    def client(self) -> Client:
        """The client for tasks."""
        if task_context.is_forked:
            return super().client()
        if self._running:
            self._send_client_frame(None)
        return self._host.client()

    def session(self) -> Session | None:
        return None if task_context.is_forked else self._host.session

    def _report_blocked(self, flags: int) -> Callable[[], None] | None:
        if (task := self.task) is None:
            return None
        self._send_client_frame(wire.WAITS, task, flags)
        return lambda: self._send_client_frame(wire.GOES_ON, task, flags & wire.SECEDES)

    def _send_client_frame(self, kind: int | None, task: int = 0, flags: int = 0) -> None:
        """Sends a frame, unless `kind` is `None`. The first call also announces a client, which the node requires
        before it lends out a slot or serves an actor."""
        # The node closes the connection of a task that was cancelled while blocked.
        with self._lock, contextlib.suppress(OSError):
            if not self._is_client:
                self._is_client = True
                self._connection.put(wire.RELEASE, 0)
            if kind is not None:
                self._connection.put(kind, task, flags=flags)
            self._connection.flush()


def _blocked_threads() -> set[int]:
    """The threads that wait for a thread, condition, event, queue or `concurrent.futures.Future`."""
    return {thread for thread, frame in current_frames().items() if frame.f_globals is vars(threading)}


def _after_fork() -> None:
    if (current := thread_context.slot.get()) is not None:
        current.forked()


os.register_at_fork(after_in_child=_after_fork)
