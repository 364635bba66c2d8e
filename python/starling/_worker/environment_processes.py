"""Runs the calls of clients that have their own environment.

A slot starts a child process for each environment, with that environment's interpreter. The child is an ordinary slot,
and its parent relays frames between it and the node. To the node both are one process: they share a process group, a
memory limit and their fate.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import queue
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterable
from typing import Any, Final

from starling import _os, errors
from starling._code import uv
from starling._core import kernel_library
from starling._protocol import pinned_results, wire
from starling._protocol.bundle_format import Bundle, Environment
from starling._protocol.wire import Connection, Received, ReceivedFrame
from starling._worker import events, task_folders
from starling.plugins import _executions

_BOOTSTRAP: Final = "import sys; sys.path[:] = filter(None, sys.path); from starling._worker.main import main; main()"
_NUMBER_BITS: Final = 40
"""The node sees the clients of a slot and its children as one, so each takes its task numbers from its own range."""
_CHILDREN_KEPT: Final = 4
"""Beyond this number, the least recently used children without state exit."""
_CHILDREN_MAX: Final = 16
_EXIT_SECONDS: Final = 4


class EnvironmentProcesses:
    """The children of one slot. `relay` passes a child's frame to the node."""

    def __init__(
        self, hello: dict[str, Any], variables: dict[str, str], relay: Callable[[ReceivedFrame], None]
    ) -> None:
        self._hello, self._variables, self._relay = hello, variables, relay
        self._children: dict[Environment, _Child] = {}
        self._started = 0
        self._lock = threading.Lock()
        self._notified: set[tuple[str, Environment]] = set()
        atexit.register(self._close)

    def run(
        self,
        bundle: Bundle,
        sets_up: bool,
        announcement: bytes | None,
        number: int,
        call: Received,
        inputs: list[Received],
    ) -> tuple[bytes, int]:
        """Runs a call in the bundle's environment. Returns the completion frame and its descriptor.

        `announcement` is the body of the SET_UP frame for a call of `Client.run`.
        """
        child, completions = self._reserve(bundle, number)
        try:
            child.has_state |= sets_up
            if announcement is not None:
                child.connection.post(wire.SET_UP, 0, announcement)
            child.start_task(number, call, inputs)
            inputs.clear()
            frame = completions.get()
        finally:
            del child.completions[number]
        child.has_state |= pinned_results.is_reference(frame.body)
        return wire.encode_frame(frame), frame.descriptor

    def _reserve(self, bundle: Bundle, number: int) -> tuple[_Child, queue.SimpleQueue[ReceivedFrame]]:
        assert bundle.environment is not None
        with self._lock:
            child = self._children.pop(bundle.environment, None) or self._start(bundle.environment, bundle.sender)
            self._children[bundle.environment] = child
            completions = child.completions[number] = queue.SimpleQueue()
        if (names := child.installation.unavailable) and (bundle.sender, bundle.environment) not in self._notified:
            self._notified.add((bundle.sender, bundle.environment))
            text = f"lacks these packages from conda or the system, which uv cannot install: {', '.join(names)}"
            events.notify_sender(bundle, "unavailable packages", text)
        return child, completions

    def _start(self, environment: Environment, sender: str) -> _Child:
        unused = [key for key, child in self._children.items() if not child.has_state and not child.completions]
        for key in unused[: max(0, len(self._children) + 1 - _CHILDREN_KEPT)]:
            self._children.pop(key).close()
        self._started += 1
        extras = {"first_number": self._started << _NUMBER_BITS, "node_process": _executions.node_process}
        try:
            if len(self._children) >= _CHILDREN_MAX:
                raise uv.BuildError(f"a process has {_CHILDREN_MAX} other environments: call client.restart()")
            installation = uv.install(environment, sender)
            variables = self._variables | {task_folders.PROGRAM_VARIABLE: task_folders.program_id or ""}
            return _Child(installation, self._hello | extras, variables, self._relay)
        except uv.BuildError as error:
            message = f"the worker {self._hello.get('name')} cannot build this client's environment: {error}"
            raise errors.StarlingError(message) from None

    def take(self, frame: ReceivedFrame) -> bool:
        """Passes a frame for the slot on to the children that it concerns. True if it concerns only them."""
        children = list(self._children.values())
        if frame.kind == wire.UNPIN:
            _send_to(children, frame)
        elif frame.kind == wire.CANCEL:
            return _send_to([child for child in children if frame.number in child.completions], frame)
        elif frame.kind == wire.INVOKE and _send_to([child for child in children if child.is_client], frame):
            if frame.descriptor >= 0:
                os.close(frame.descriptor)
            return True
        return False

    def pass_replies(self, frames: Iterable[ReceivedFrame]) -> None:
        """Copies frames for the slot's client to the clients of the children. Each ignores the numbers of others."""
        clients = [child for child in list(self._children.values()) if child.is_client]
        for frame in frames:
            if frame.kind != wire.WARNING:
                _send_to(clients, frame)

    def _close(self) -> None:
        for child in list(self._children.values()):
            child.close()


def _send_to(children: list[_Child], frame: ReceivedFrame) -> bool:
    for child in children:
        child.connection.send(wire.encode_frame(frame), -1 if frame.descriptor < 0 else os.dup(frame.descriptor))
    return bool(children)


class _Child:
    """A slot in another environment."""

    def __init__(
        self,
        installation: uv.UvInstallation,
        hello: dict[str, Any],
        variables: dict[str, str],
        relay: Callable[[ReceivedFrame], None],
    ) -> None:
        self.installation, self._relay = installation, relay
        self.completions: dict[int, queue.SimpleQueue[ReceivedFrame]] = {}
        """A queue for each running task, by its number."""
        self.is_client = False
        self.has_state = False
        """True if the cluster relies on something in this process, which a new one would lack."""
        self._is_closing = False
        self._owner = os.getpid()
        parent_socket, child_socket = _os.stream_pair()
        self.connection = Connection(parent_socket)
        with child_socket:
            self._process = _spawn(installation, child_socket, variables)
        with contextlib.suppress(OSError):
            self.connection.put(wire.HELLO, 0, json.dumps(hello).encode())
            if kernel_library.descriptor >= 0:
                self.connection.put(wire.KERNELS, 0, descriptor=os.dup(kernel_library.descriptor))
            self.connection.put(wire.EVENTS, 0, descriptor=events.to_node.duplicate())
            self.connection.flush()
        if not (frames := self.connection.receive()):
            self.connection.forget()
            advice = "see the worker's output, and delete that folder to build it again"
            raise uv.BuildError(f"the Python of {installation.folder} has exited with {self._process.wait()}: {advice}")
        if set_up_error := json.loads(frames[0].body).get("set_up_error"):
            self.close()
            raise errors.StarlingError(set_up_error)
        self.connection.start_writer()
        threading.Thread(target=self._read, name="starling-environment", daemon=True).start()

    def start_task(self, number: int, call: Received, inputs: list[Received]) -> None:
        for value in inputs:
            input_number = number if isinstance(value, bytes) else value.number
            self.connection.send(*wire.forwarding_frame(wire.INPUT, input_number, value))
        self.connection.has_waited = True
        self.connection.send(*wire.forwarding_frame(wire.RUN, number, call))

    def _read(self) -> None:
        # The node may have exited.
        with contextlib.suppress(OSError):
            while frames := self.connection.receive():
                self._handle(frames)
                del frames
        if not self._is_closing:
            _exit_as(self._process.wait())

    def _handle(self, frames: list[ReceivedFrame]) -> None:
        for frame in frames:
            if frame.kind in (wire.RETURN, wire.RAISED) and (completions := self.completions.get(frame.number)):
                completions.put(frame)
            else:
                if frame.kind != wire.STEP:
                    self.is_client = self.has_state = True
                self._relay(frame)

    def close(self) -> None:
        """Lets the process run its exit handlers."""
        if os.getpid() != self._owner:
            return
        self._is_closing = True
        self.connection.close()
        _os.wait_or_kill(self._process, _EXIT_SECONDS)
        self.installation.record.close()


def _spawn(
    installation: uv.UvInstallation, child_socket: socket.socket, variables: dict[str, str]
) -> subprocess.Popen[bytes]:
    scripts = installation.folder / "bin"
    inherited = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "PYTHONHOME")}
    path = os.pathsep.join([str(scripts), os.environ.get("PATH", os.defpath)])
    try:
        return subprocess.Popen(
            [scripts / "python", "-u", "-c", _BOOTSTRAP, "--fd", "0"],
            stdin=child_socket.fileno(),
            env={**inherited, **variables, "PATH": path, "VIRTUAL_ENV": str(installation.folder)},
        )
    except OSError as error:
        raise uv.BuildError(f"{error}: delete {installation.folder} to build it again") from None


def _exit_as(returncode: int) -> None:
    """Ends this process as its child has ended, so that the node reports the cause and reruns the tasks."""
    if returncode < 0:
        # Only the main thread may call `signal.signal`.
        _os.libc.signal(-returncode, int(signal.SIG_DFL))
        os.kill(os.getpid(), -returncode)
    os._exit(returncode & 0xFF)
