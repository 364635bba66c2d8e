"""The companion: the `starling client` subprocess through which a Python program connects to the cluster."""

from __future__ import annotations

import contextlib
import json
import os
import platform
import shutil
import socket
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from starling import _os, errors
from starling._core import closing
from starling._core.addresses import is_ticket
from starling._core.session import Session
from starling._protocol import wire
from starling._protocol.wire import Connection

_EXIT_SECONDS = 10.0
_USAGE_EXIT_CODE: Final = 2
_HAND_OVER_SECONDS = 60.0
"""How long the companion may take to hand fire-and-forget tasks over to the cluster."""
_LOG = "error,openraft=off,starling_runtime=warn,starling_pyhost=warn"
"""The companion's default log filter, overridden by `STARLING_LOG`. It hides membership changes, which a local cluster
would log at every start and shutdown."""
_has_started = False
"""True once a companion has started. Only the first one reports the features missing from a minimal build."""
startup_hooks: Final[list[Callable[[], None]]] = []
"""Called while a companion starts or connects, which the program would otherwise only wait for."""


def _install_directories() -> list[str]:
    """The directories where pip may have installed the `starling` binary."""
    packages = os.path.normpath(os.path.join(os.path.abspath(__file__), *[os.pardir] * 4))
    # First relative to lib/python3.N/site-packages (also in ~/.local), then `pip install --target`, then editable
    # installs.
    prefix_bin = os.path.normpath(os.path.join(packages, "..", "..", "..", "bin"))
    return [prefix_bin, os.path.join(packages, "bin"), sysconfig.get_path("scripts")]


def find_binary() -> str:
    """The path of the `starling` binary: `STARLING_PROGRAM` if set, or else the one installed with this package."""
    if configured := os.environ.get("STARLING_PROGRAM"):
        return configured
    directories = _install_directories()
    found = shutil.which("starling", path=os.pathsep.join(directories)) or shutil.which("starling")
    if found is None:
        raise errors.StarlingError(
            f"the binary 'starling' is neither in {', '.join(directories)} nor in PATH: install Starling again, "
            "or set STARLING_PROGRAM to its path"
        )
    return found


class Companion:
    """A running companion with its session."""

    def __init__(
        self,
        arguments: Sequence[str],
        timeout: float | None,
        environment: dict[str, str],
        ticket: str | None = None,
        descriptors: Sequence[int] = (),
    ) -> None:
        global _has_started
        parent_socket, child_socket = _os.stream_pair()
        command = [find_binary(), "client", "--fd", str(child_socket.fileno()), *arguments]
        # Other users can read the arguments, and the tasks of a local cluster inherit the environment.
        command += ["--join-from-stdin"] if ticket else []
        # A variable such as `DASK_SCHEDULER_ADDRESS` may hold a ticket. The binary scrubs its own variable itself.
        inherited = {name: it for name, it in os.environ.items() if name == "STARLING_SECRET" or not is_ticket(it)}
        if _has_started:
            inherited["STARLING_NO_BUILD_NOTE"] = "1"
        stdout, stderr = _open_output_relays() if "marimo" in sys.modules else (None, None)
        try:
            # A new session shields it from Ctrl-C in the terminal.
            self._process = subprocess.Popen(
                command,
                pass_fds=[child_socket.fileno(), *descriptors],
                stdin=subprocess.PIPE if ticket else subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
                env={"STARLING_LOG": _LOG, **inherited, **environment},
            )
        except OSError as error:
            parent_socket.close()
            raise errors.StarlingError(f"{command[0]} cannot be started: {error}") from error
        finally:
            child_socket.close()
            for relay in filter(None, (stdout, stderr)):
                os.close(relay)
        self.connection = Connection(parent_socket)
        try:
            if ticket and self._process.stdin:
                # If the process has exited, the handshake reports why.
                with contextlib.suppress(BrokenPipeError), self._process.stdin as pipe:
                    pipe.write(ticket.encode(errors="replace"))
            self.hello = self._handshake(parent_socket, timeout)
        except BaseException:
            self.connection.close()
            self._process.kill()
            self._process.wait()
            raise
        _has_started = True
        self.session = Session(self.connection)
        self.session.no_sql_reason = self.hello.get("no_sql_reason")
        self.session.finishing.lists_other_jobs = "lists_unneeded_calls" in self.hello
        self.session.counts_tasks = True
        self.is_viewer = bool(self.hello.get("is_viewer"))
        """True if the companion has only a viewer ticket."""
        threading.Thread(target=self._read, name="starling-reader", daemon=True).start()

    def _read(self) -> None:
        try:
            self.session.read()
        finally:
            # Futures may refer to the session for much longer.
            self.connection.close()
            self.connection.forget_after_write()

    def _handshake(self, parent_socket: socket.socket, timeout: float | None) -> dict[str, Any]:
        hello = {"protocol": wire.PROTOCOL, "python": platform.python_version(), "executable": sys.executable}
        self.connection.put(wire.HELLO, 0, json.dumps(hello).encode())
        self.connection.flush()
        for hook in startup_hooks:
            hook()
        parent_socket.settimeout(timeout)
        try:
            frames = self.connection.receive()
        except TimeoutError:
            raise TimeoutError(f"cannot connect: the cluster has not answered after {timeout} s") from None
        parent_socket.settimeout(None)
        if not frames:
            code = self._process.wait(_EXIT_SECONDS)
            reason = self._usage_error() if code == _USAGE_EXIT_CODE else None
            reason = reason or "its reason is on stderr, which for a notebook is in the log of Jupyter's server"
            raise _join_error(f"{find_binary()} has ended with exit code {code}: {reason}", "program_ended")
        response: dict[str, Any] = json.loads(frames[0].body)
        if "error" in response:
            raise _join_error(response["error"], response.get("code", "other"))
        if response.get("protocol") != wire.PROTOCOL:
            raise errors.VersionMismatch(
                f"{find_binary()} speaks version {response.get('protocol')} of the protocol and this package version "
                f"{wire.PROTOCOL}: install both from the same build"
            )
        # Release 0.5.0 has added requests, and this field, without changing the version of the protocol.
        if "finishes_writes" not in response:
            raise errors.VersionMismatch(
                f"{find_binary()} is older than 0.5.0: install the binary and this package from the same release"
            )
        return response

    def _usage_error(self) -> str | None:
        """Has the program refuse its options once more. A notebook does not show stderr, which tasks need to keep."""
        try:
            # Without its socket the program cannot start anything, even if it accepts the options now.
            ended = subprocess.run(
                self._process.args, stdin=subprocess.DEVNULL, capture_output=True, timeout=_EXIT_SECONDS
            )
        except (OSError, subprocess.TimeoutExpired):
            return None
        message = ended.stderr.decode(errors="replace").strip().removeprefix("error: ").partition("\n\n")[0]
        return message if ended.returncode == _USAGE_EXIT_CODE else None

    def close(self) -> None:
        """Disconnects, and shuts down the cluster if the companion started it."""
        self.session.lose(closing.CLOSED)
        self.connection.close()
        _os.wait_or_kill(self._process, _EXIT_SECONDS + _HAND_OVER_SECONDS * self.session.has_fired)


def _open_output_relays() -> tuple[int | None, int | None]:
    from starling._clusters.deploy.marimo_output import is_in_cell, open_relay

    return (open_relay(1), open_relay(2)) if is_in_cell() else (None, None)


def _join_error(message: str, code: Any) -> errors.ClusterLost:
    error = errors.ClusterLost(message)
    error.code = code
    return error
