"""Sends events and log lines to the node. `crates/pyhost/src/events.rs` is the other side."""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
import logging
import os
import select
import socket
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from starling import _fallbacks, _os
from starling._core import task_context, thread_context
from starling._dask_compat import patching
from starling._protocol import bundle_format, event_format
from starling.errors import OptimizationWarning, VersionMismatchWarning

_TIMEOUT_MS: Final = 10_000
"""How long to block while the cluster is not accepting events."""
_LINE_CHARACTERS_MAX: Final = 4000
_LOGGERS: Final = ("starling.worker", "distributed.worker")
"""The loggers whose records `get_worker_logs` returns."""


class EventSocket:
    """The socket for events and log lines. It is thread-safe, since each message is one packet.

    A sender blocks while the socket is full. After a timeout, senders stop blocking until the node responds again, and
    messages that do not fit are dropped and counted.
    """

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._flushing = threading.Lock()
        self._flush_numbers = itertools.count()
        self._is_stalled = False
        self._dropped = 0
        self.needs_flush = False

    @property
    def is_open(self) -> bool:
        return self._socket is not None

    def open(self, descriptor: int) -> None:
        """Like :meth:`attach`, and also captures the worker loggers. For worker processes."""
        self.attach(descriptor)
        capture_worker_logs(True)
        # Dask's settings may have given it a level.
        if not any(logging.getLogger(name).level for name in ("distributed", "distributed.worker")):
            logging.getLogger("distributed.worker").setLevel(logging.INFO)

    def attach(self, descriptor: int) -> None:
        """Adopts the node's socket, in non-blocking mode."""
        os.set_inheritable(descriptor, False)
        self._socket = socket.socket(fileno=descriptor)
        self._socket.setblocking(False)

    def duplicate(self) -> int:
        """A new descriptor of the socket, for a child process."""
        assert self._socket is not None
        return os.dup(self._socket.fileno())

    def close(self) -> None:
        """Delivers what was sent. Later messages are dropped."""
        if self.needs_flush:
            self.flush()
        node_socket, self._socket = self._socket, None
        if node_socket is not None:
            node_socket.close()

    def log_event(self, topic: str | Iterable[str], message: Any) -> None:
        """Logs a message under one topic or several."""
        encoded = event_format.encode(message)
        for name in event_format.topics_of(topic):
            self._send({"event": [name, encoded]})

    def log_line(self, level: str, text: str) -> None:
        """Adds a line to the worker's log."""
        text = event_format.shorten(text, _LINE_CHARACTERS_MAX).encode(errors="replace").decode()
        self._send({"log": {"at_ms": int(time.time() * 1000), "level": level, "text": text}})

    def report_native_calls(self, process: int, task: int, calls: Sequence[object]) -> None:
        """Unlike with an event, the task's result does not wait for this."""
        self._write({"native_calls": {"process": process, "task": task, "calls": calls}})

    def report_imports(self, process: int, task: int, seconds: float) -> None:
        """The node needs this before the task's result."""
        self._send({"imports": {"process": process, "task": task, "import_us": int(seconds * 1e6)}})

    def report_store_traffic(self, process: int, task: int, counters: Mapping[str, float]) -> None:
        self._write({"store_traffic": {"process": process, "task": task, "counters": counters}})

    def flush(self) -> None:
        """Waits until the cluster has received everything sent, so that a task's events arrive before its result."""
        with self._flushing, contextlib.suppress(OSError):
            if self._dropped and not self._is_stalled:
                dropped, self._dropped = self._dropped, 0
                self.log_line("WARNING", f"{dropped} events were dropped while the cluster accepted none")
            self.needs_flush, number = False, next(self._flush_numbers)
            self._write({"flush": number})
            while (node_socket := self._socket) is not None and self._wait(node_socket, select.POLLIN):
                response, self._is_stalled = node_socket.recv(8), False
                if not response or int.from_bytes(response, "little") == number:
                    break
            self.needs_flush |= self._dropped > 0

    def _send(self, message: dict[str, Any]) -> None:
        if not self._write(message):
            self._dropped += 1
        self.needs_flush = True

    def _write(self, message: dict[str, Any]) -> bool:
        packet = json.dumps(message).encode()
        waited_ms = 0
        while (node_socket := self._socket) is not None:
            try:
                node_socket.send(packet, _os.SEND_FLAGS)
                return True
            except BlockingIOError:
                if not self._wait(node_socket, select.POLLOUT):
                    break
            except OSError as error:
                # With any other error, the node has exited.
                if error.errno != errno.ENOBUFS or self._is_stalled:
                    break
                # This is how macOS reports a full socket, and its `poll` does not block on that.
                time.sleep(0.001)
                waited_ms += 1
                self._is_stalled = waited_ms >= _TIMEOUT_MS
        return False

    def _wait(self, connection: socket.socket, event: int) -> bool:
        poll = select.poll()
        poll.register(connection, event)
        self._is_stalled = not poll.poll(0 if self._is_stalled else _TIMEOUT_MS)
        return not self._is_stalled


class _LogHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        try:
            if (events := current()).is_open:
                events.log_line(record.levelname, f"{record.name}: {self.format(record)}")
        except Exception:
            self.handleError(record)
        # Without this handler, `logging` would have printed the record.
        if logging.lastResort and record.levelno >= logging.lastResort.level and not logging.root.handlers:
            logging.lastResort.handle(record)


to_node: Final = EventSocket()
"""The event socket of a worker process."""
_log_handler: Final = _LogHandler()


def current(worker_id: str | None = None) -> EventSocket:
    """The event socket of the given worker, or by default of the current one."""
    worker = thread_context.worker.get() if worker_id is None else thread_context.workers.get(worker_id)
    return to_node if worker is None else worker.events


def notify_sender(bundle: bundle_format.Bundle, topic: str, text: str) -> None:
    """Makes the client that sent a bundle warn that this worker does what `text` says, once for each topic."""
    text = event_format.shorten(f"the worker {task_context.get_worker().name} {text}", _LINE_CHARACTERS_MAX)
    current().log_event(bundle_format.NOTICE_TOPIC, [bundle.sender, topic, text])


def send_patch_warnings() -> None:
    """Warns the clients of the patches that this process has had to skip."""
    for subject in list(patching.unsent_warnings):
        message = patching.unsent_warnings.pop(subject, None)
        if message is not None:
            warn_clients(subject, message, (VersionMismatchWarning,))


def _warn_of_fallback(subject: str, message: str) -> bool:
    return warn_clients(subject, message, (OptimizationWarning, RuntimeWarning))


def warn_clients(subject: str, message: str, classes: tuple[type[Warning], ...]) -> bool:
    """Each process may send the same subject, of which a client shows only the first."""
    events = current()
    if events.is_open:
        categories = [(kind.__module__, kind.__name__) for kind in classes]
        events.log_line("WARNING", message)
        events.log_event("warn", {"message": message, "categories": categories, "once": subject})
    return events.is_open


_fallbacks.send_to_clients = _warn_of_fallback


def capture_worker_logs(enabled: bool) -> None:
    """Starts or stops copying the records of the worker loggers to the worker's log."""
    for logger in map(logging.getLogger, _LOGGERS):
        if enabled or to_node.is_open:
            logger.addHandler(_log_handler)
        else:
            logger.removeHandler(_log_handler)


def refuse(descriptor: int) -> None:
    """Closes an unneeded socket. In portable mode the node notices that only through an empty packet."""
    with socket.socket(fileno=descriptor) as unused, contextlib.suppress(OSError):
        unused.send(b"", _os.SEND_FLAGS)
