"""The process beside a user's program that is its connection to the cluster: `starling client`."""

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
from collections.abc import Sequence
from typing import Any

from starling import _os, errors
from starling._core.addresses import is_ticket
from starling._core.session import Session
from starling._protocol import wire
from starling._protocol.wire import Connection

_END_SECONDS = 10.0
_HAND_OVER_SECONDS = 60.0
"""The longest time that the companion waits for the cluster to take fire-and-forget tasks."""
_LOG = "error,openraft=off,starling_runtime=warn,starling_pyhost=warn"
"""What the companion writes into the program's terminal, unless `STARLING_LOG` says otherwise. It leaves out that nodes
join and leave, which those of a local cluster do at each start and end."""
_has_started = False
"""True after the first companion. Only that one says what a minimal build lacks."""


def _folders() -> list[str]:
    """Where pip may have put the program of this package."""
    packages = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    # From lib/python3.N/site-packages, also below ~/.local. Then after `pip install --target`, and an editable one.
    beside = os.path.normpath(os.path.join(packages, "..", "..", "..", "bin"))
    return [beside, os.path.join(packages, "bin"), sysconfig.get_path("scripts")]


def program() -> str:
    """The path of the `starling` program: that of `STARLING_PROGRAM`, or the one that was installed with this
    package."""
    if given := os.environ.get("STARLING_PROGRAM"):
        return given
    folders = _folders()
    found = shutil.which("starling", path=os.pathsep.join(folders)) or shutil.which("starling")
    if found is None:
        raise errors.StarlingError(
            f"the program 'starling' is neither in {', '.join(folders)} nor in PATH: install the package with pip, "
            "or name the program in STARLING_PROGRAM"
        )
    return found


def _is_stray_ticket(name: str, value: str) -> bool:
    """True for a variable such as `DASK_SCHEDULER_ADDRESS` with a ticket. The program hides its own variable itself."""
    return name != "STARLING_SECRET" and is_ticket(value)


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
        own, its = _os.stream_pair()
        command = [program(), "client", "--fd", str(its.fileno()), *arguments]
        # Other users can read the arguments, and the tasks of a local cluster inherit the environment.
        command += ["--join-from-stdin"] if ticket else []
        inherited = {name: value for name, value in os.environ.items() if not _is_stray_ticket(name, value)}
        if _has_started:
            inherited["STARLING_NO_BUILD_NOTE"] = "1"
        try:
            # A session of its own keeps Ctrl-C in the terminal from ending it.
            self._process = subprocess.Popen(
                command,
                pass_fds=[its.fileno(), *descriptors],
                stdin=subprocess.PIPE if ticket else subprocess.DEVNULL,
                start_new_session=True,
                env={"STARLING_LOG": _LOG, **inherited, **environment},
            )
        except OSError as error:
            own.close()
            raise errors.StarlingError(f"{command[0]} cannot be started: {error}") from error
        finally:
            its.close()
        self.connection = Connection(own)
        try:
            if ticket and self._process.stdin:
                # The greeting tells why the process has ended.
                with contextlib.suppress(BrokenPipeError), self._process.stdin as pipe:
                    pipe.write(ticket.encode(errors="replace"))
            self.hello = self._greet(own, timeout)
        except BaseException:
            self.connection.close()
            self._process.kill()
            self._process.wait()
            raise
        _has_started = True
        self.session = Session(self.connection)
        self.session.no_sql_reason = self.hello.get("no_sql_reason")
        self.is_viewer = bool(self.hello.get("is_viewer"))
        """True if the companion has only a viewer ticket."""
        threading.Thread(target=self.session.read, name="starling-reader", daemon=True).start()

    def _greet(self, own: socket.socket, timeout: float | None) -> dict[str, Any]:
        hello = {"protocol": wire.PROTOCOL, "python": platform.python_version(), "executable": sys.executable}
        self.connection.put(wire.HELLO, 0, json.dumps(hello).encode())
        self.connection.flush()
        own.settimeout(timeout)
        try:
            frames = self.connection.receive()
        except TimeoutError:
            raise TimeoutError(f"the cluster has not answered after {timeout} s") from None
        own.settimeout(None)
        if not frames:
            code = self._process.wait(_END_SECONDS)
            raise errors.ClusterLost(f"{program()} has ended with exit code {code}")
        answer: dict[str, Any] = json.loads(frames[0].body)
        if "error" in answer:
            raise errors.ClusterLost(answer["error"])
        if answer.get("protocol") != wire.PROTOCOL:
            raise errors.VersionMismatch(
                f"{program()} speaks version {answer.get('protocol')} of the protocol and this package version "
                f"{wire.PROTOCOL}: install both from the same build"
            )
        return answer

    def close(self) -> None:
        """Leaves the cluster, and ends one that the companion has started."""
        self.session.lose("this client was closed: create a new one")
        self.connection.close()
        try:
            self._process.wait(_END_SECONDS + _HAND_OVER_SECONDS * self.session.has_fired)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
