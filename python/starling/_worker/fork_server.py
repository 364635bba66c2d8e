"""The fork server imports packages once, and forks the processes of tasks. `crates/pyhost/src/fork_server.rs` has the
protocol.

It runs no task, and forks only if the imports have left no thread, open file or random generator. So a child differs
from a new process only in the modules that it has.
"""

from __future__ import annotations

import contextlib
import fcntl
import gc
import importlib
import os
import select
import signal
import socket
import struct
import sys
import warnings
from collections.abc import Callable
from typing import Final, NoReturn

from starling import _os
from starling._clusters.deploy.program import IMPORTS_VARIABLE
from starling._worker.fork_hazards import ForkHazards, reseed_global_generators

assert sys.platform == "linux"

_IGNORED_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU)
"""A batch system sends these to all processes of a job, whose tasks may then still finish."""


def serve(node: socket.socket) -> socket.socket:
    """Returns only in a child, with its socket to the node."""
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in _IGNORED_SIGNALS}
    try:
        # An import may hang. The node sends nothing until they are done, so only its exit has this effect.
        flags = fcntl.fcntl(node, fcntl.F_GETFL)
        _os.kill_group_on_close(node.fileno())
        os.close(_os.open_pidfd(os.getpid()))
        hazards = ForkHazards()
        _import_packages()
        if (hazard := hazards.find()) is not None:
            _refuse(hazard)
        # The children share these pages until they write to them, as a collection would.
        gc.freeze()
        sys.stdout.flush()
        fcntl.fcntl(node, fcntl.F_SETFL, flags)
        node.sendall(b"\1")
    except Exception:
        # The kernel is too old, or the node has exited.
        os._exit(0)
    slot_socket = _Server(node).run()
    for number, handler in handlers.items():
        signal.signal(number, handler)
    reseed_global_generators()
    return slot_socket


def _import_packages() -> None:
    for name in os.environ[IMPORTS_VARIABLE].replace(",", " ").split():
        try:
            importlib.import_module(name)
        except ModuleNotFoundError:
            continue
        except Exception as error:
            _refuse(f"raised {error!r}")


def _refuse(reason: str) -> NoReturn:
    """Exits, so that the node starts each process by itself."""
    setting = f"{IMPORTS_VARIABLE}={os.environ[IMPORTS_VARIABLE]}"
    print(
        f"starling: the processes of tasks are not forked, since the imports of {setting} have {reason}. "
        "For a faster start, list only the modules that do not.",
        file=sys.stderr,
        flush=True,
    )
    os._exit(0)


class _Server:
    def __init__(self, node: socket.socket) -> None:
        self._node, self._poller = node, select.poll()
        # What to do once each descriptor is readable: that of a running child, or the status socket of one that has
        # exited.
        self._waiting: dict[int, Callable[[], object]] = {}
        self._descriptors: set[int] = set()

    def run(self) -> socket.socket:
        """Exits once the node has closed its socket, and has heard of all children. Returns only in a child."""
        self._poller.register(self._node, select.POLLIN)
        while self._waiting or self._node.fileno() >= 0:
            for descriptor, _ in self._poller.poll():
                if descriptor in self._waiting:
                    self._poller.unregister(descriptor)
                    self._waiting.pop(descriptor)()
                    self._descriptors.remove(descriptor)
                    os.close(descriptor)
                elif len(request := self._receive()) < 2:
                    self._poller.unregister(self._node)
                    self._node.close()
                elif self._fork(*request):
                    return socket.socket(fileno=request[0])
        os._exit(0)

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
        os.setpgid(child, child)
        self._when_readable(_os.open_pidfd(child), lambda: self._report_exit(child, status_socket))
        _send(status_socket, child)
        return False

    def _report_exit(self, child: int, status_socket: int) -> None:
        ended = os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        assert ended is not None
        _send(status_socket, ended.si_status << 8 if ended.si_code == os.CLD_EXITED else ended.si_status)
        self._when_readable(status_socket, lambda: os.waitpid(child, 0))

    def _when_readable(self, descriptor: int, action: Callable[[], object]) -> None:
        self._waiting[descriptor] = action
        self._descriptors.add(descriptor)
        self._poller.register(descriptor, select.POLLIN)


def _send(status_socket: int, number: int) -> None:
    with contextlib.suppress(ConnectionError):
        os.write(status_socket, struct.pack("<i", number))
