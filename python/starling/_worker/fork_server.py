"""The fork server imports packages once, and forks the processes of tasks. `crates/pyhost/src/fork_server.rs` has the
protocol.

It runs no task, and forks only if the imports have left no thread, open file or random generator. So a child differs
from a new process only in the modules that it has. It is ready after the required imports, and does the optional ones
while it and its children are idle.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import signal
import socket
import struct
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from starling import _fallbacks, _os
from starling._code import outdated_forks
from starling._worker.fork_hazards import reseed_global_generators
from starling._worker.fork_imports import ForkImports

assert sys.platform == "linux"

_IGNORED_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU)
"""A batch system sends these to all processes of a job, whose tasks may then still finish."""
_IDLE_MS: Final = 100
"""The time without a request before each optional import. A request that arrives during one has to wait for it."""
_REPORT_SECONDS: Final = 0.02
"""During an optional import, the interval between checks for children that have exited."""


def serve(node: socket.socket) -> socket.socket:
    """Returns only in a child, with its socket to the node."""
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in _IGNORED_SIGNALS}
    try:
        # An import may hang. The node sends nothing until they are done, so only its exit has this effect.
        flags = fcntl.fcntl(node, fcntl.F_GETFL)
        _os.kill_group_on_close(node.fileno())
        os.close(_os.open_pidfd(os.getpid()))
        imports = ForkImports()
        if not imports.allow_fork():
            # The node then starts each process by itself.
            os._exit(0)
        fcntl.fcntl(node, fcntl.F_SETFL, flags)
        node.sendall(b"\1")
    except OSError:
        # The kernel is too old, or the node has exited.
        os._exit(0)
    except Exception as error:
        # This process has no clients, so the warning goes to the node's output.
        _fallbacks.Failure.of("the fork server", error).report()
        os._exit(0)
    slot_socket = _Server(node, imports).run()
    outdated_forks.snapshot = imports.snapshot
    for number, handler in handlers.items():
        signal.signal(number, handler)
    reseed_global_generators()
    return slot_socket


class _Server:
    def __init__(self, node: socket.socket, imports: ForkImports) -> None:
        self._node, self._imports, self._poller = node, imports, select.poll()
        self._children: set[int] = set()
        # What to do once each descriptor is readable: that of a running child, or the status socket of one that has
        # exited.
        self._waiting: dict[int, Callable[[], object]] = {}
        self._descriptors: set[int] = set()

    def run(self) -> socket.socket:
        """Exits once the node has closed its socket, and has heard of all children. Returns only in a child."""
        self._poller.register(self._node, select.POLLIN)
        while self._waiting or self._node.fileno() >= 0:
            events = self._poller.poll(_IDLE_MS if self._imports.pending else None)
            # An import would take CPU time from tasks, which by now import what they lack themselves.
            if not events and not any(map(_is_running, self._children)):
                self._import_next()
            for descriptor, _ in events:
                if descriptor in self._waiting:
                    self._finish_waiting(descriptor)
                elif len(request := self._receive()) < 2 or not self._may_fork(request):
                    self._stop_forking(request)
                elif self._fork(*request):
                    return socket.socket(fileno=request[0])
        os._exit(0)

    def _may_fork(self, request: list[int]) -> bool:
        return self._imports.allow_fork({*self._descriptors, *request})

    def _import_next(self) -> None:
        with _calling_periodically(self._handle_exits):
            self._imports.import_next()
        # Otherwise the next fork would have to wait for the checks.
        if not self._imports.pending and not self._may_fork([]):
            self._stop_forking([])

    def _handle_exits(self) -> None:
        """Runs in the midst of an import, which must delay neither the report of a crash nor the node's shutdown."""
        for descriptor, event in self._poller.poll(0):
            if descriptor in self._waiting:
                self._finish_waiting(descriptor)
            elif event & select.POLLHUP and not self._waiting:
                os._exit(0)

    def _stop_forking(self, request: list[int]) -> None:
        for descriptor in request:
            os.close(descriptor)
        self._imports.pending.clear()
        self._poller.unregister(self._node)
        self._node.close()

    def _receive(self) -> list[int]:
        try:
            received = [it for _ in range(2) for it in socket.recv_fds(self._node, 1, 1)[1]]
        except ConnectionError:
            return []
        for descriptor in received:
            os.set_inheritable(descriptor, False)
        return received

    def _fork(self, slot_socket: int, status_socket: int) -> bool:
        """True in the child."""
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            try:
                child = os.fork()
            except OSError:
                child = -1
        if child == 0:
            os.setpgid(0, 0)
            self._node.close()
            for descriptor in (*self._descriptors, status_socket):
                os.close(descriptor)
            return True
        os.close(slot_socket)
        if child < 0:
            os.close(status_socket)
            return False
        self._descriptors.add(status_socket)
        self._children.add(child)
        os.setpgid(child, child)
        self._when_readable(_os.open_pidfd(child), lambda: self._report_exit(child, status_socket))
        _send(status_socket, child)
        return False

    def _report_exit(self, child: int, status_socket: int) -> None:
        ended = os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        assert ended is not None
        self._children.remove(child)
        _send(status_socket, ended.si_status << 8 if ended.si_code == os.CLD_EXITED else ended.si_status)
        self._when_readable(status_socket, lambda: os.waitpid(child, 0))

    def _when_readable(self, descriptor: int, action: Callable[[], object]) -> None:
        self._waiting[descriptor] = action
        self._descriptors.add(descriptor)
        self._poller.register(descriptor, select.POLLIN)

    def _finish_waiting(self, descriptor: int) -> None:
        self._poller.unregister(descriptor)
        self._waiting.pop(descriptor)()
        self._descriptors.remove(descriptor)
        os.close(descriptor)


@contextlib.contextmanager
def _calling_periodically(action: Callable[[], None]) -> Iterator[None]:
    """Interrupts the block with calls of `action`. It uses a signal, since a thread would rule out the next fork."""
    lock = threading.Lock()

    def on_alarm(*_: object) -> None:
        # The next signal may interrupt this handler too.
        if not lock.locked():
            with lock:
                action()

    previous = signal.signal(signal.SIGALRM, on_alarm)
    signal.siginterrupt(signal.SIGALRM, False)
    signal.setitimer(signal.ITIMER_REAL, _REPORT_SECONDS, _REPORT_SECONDS)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def _is_running(child: int) -> bool:
    """True if the main thread of the process runs, or waits for a core."""
    try:
        return Path(f"/proc/{child}/stat").read_bytes().rpartition(b") ")[2].startswith(b"R")
    except OSError:
        return False


def _send(status_socket: int, number: int) -> None:
    with contextlib.suppress(ConnectionError):
        os.write(status_socket, struct.pack("<i", number))
