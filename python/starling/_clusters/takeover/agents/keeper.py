"""The keeper: a small process that owns a node and its folders, and removes both however Dask's process ends.

Its standard input is a socket to the agent, with one JSON object a line:

    agent -> keeper    {"start": COMMAND, "environment": ...}, {"signal": NAME}, {"send": LINE}, {"stop": true}
    keeper -> agent    {"folders": [SCRATCH, EXECUTABLE]}, {"line": LINE}, {"exited": CODE, "log": ...}

When the socket closes, the node gets SIGTERM. So it hands over its results even after Dask's worker was killed.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
from typing import Any, Final

_KEEP_ALIVE_SECONDS: Final = 10.0
_STOP_SECONDS: Final = 5.0
_HAND_OVER_SECONDS: Final = 70.0
_LOG_BYTES: Final = 1500
_ROUTINE_LINE: Final = re.compile(
    rb"memory limit \d|listening on /ip|worker \w+ is ready|standard input has ended|leaving, once|note: this minimal"
)
"""What each node prints when it starts or ends. The workers of a local cluster would show it in the user's terminal."""


class _Agent:
    def __init__(self) -> None:
        self._socket, self._lock = socket.socket(fileno=0), threading.Lock()
        self.lines = self._socket.makefile("rb")

    def tell(self, **message: Any) -> None:
        with self._lock, contextlib.suppress(OSError):
            self._socket.sendall(json.dumps(message).encode() + b"\n")


class _Child:
    """A process that exits when its standard input, a socket, closes or falls silent."""

    def __init__(self, agent: _Agent, command: list[str], environment: dict[str, str]) -> None:
        self._agent, self._log = agent, b""
        self._input, other_end = socket.socketpair()
        with other_end:
            self.process = subprocess.Popen(command, env=environment, stdin=other_end.fileno(), stderr=subprocess.PIPE)
        self._logger = threading.Thread(target=self._copy_log, daemon=True)
        self._logger.start()
        for target in (self._copy_lines, self._keep_alive, self._report_exit):
            threading.Thread(target=target, daemon=True).start()

    def send(self, line: str) -> None:
        with contextlib.suppress(OSError):
            self._input.send(line.encode() + b"\n", socket.MSG_DONTWAIT)

    def stop(self) -> None:
        with contextlib.suppress(OSError):
            self._input.shutdown(socket.SHUT_RDWR)
        if not self.exits_within(_STOP_SECONDS):
            self.process.kill()
            self.process.wait()

    def exits_within(self, seconds: float) -> bool:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(seconds)
        return self.process.returncode is not None

    def _keep_alive(self) -> None:
        pause = threading.Event()
        while not pause.wait(_KEEP_ALIVE_SECONDS) and self.process.returncode is None:
            self.send("")

    def _copy_lines(self) -> None:
        with contextlib.suppress(OSError):
            for line in self._input.makefile("rb"):
                if line.endswith(b"\n"):
                    self._agent.tell(line=line.decode())

    def _copy_log(self) -> None:
        assert self.process.stderr is not None
        while data := self.process.stderr.readline(1 << 16):
            if _ROUTINE_LINE.match(data):
                continue
            self._log = (self._log + data)[-_LOG_BYTES:]
            with contextlib.suppress(OSError):
                while data:
                    data = data[os.write(2, data) :]

    def _report_exit(self) -> None:
        code = self.process.wait()
        # A daemon that a task has started may keep the pipe open.
        self._logger.join(1)
        self._agent.tell(exited=code, log=self._log.decode(errors="replace"))


def _make_folders(parents: list[str]) -> list[str]:
    """Creates a folder for data in the first writable parent, and one for the program in the first that allows it."""
    folders: list[str] = []
    for parent in parents:
        with contextlib.suppress(OSError):
            is_executable = not os.statvfs(parent).f_flag & getattr(os, "ST_NOEXEC", 0)
            if is_executable or not folders:
                folders.append(tempfile.mkdtemp(prefix="starling-takeover-", dir=parent))
            if is_executable:
                break
    return folders


def main(parents: list[str]) -> None:
    # Signals to a whole cgroup reach the node by themselves. Handlers, unlike SIG_IGN, are not inherited.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU):
        signal.signal(number, lambda *_: None)
    agent, folders, child = _Agent(), _make_folders(parents), None
    if not folders:
        return agent.tell(
            problem=f"none of {', '.join(parents)} is writable: configure a writable local directory for Dask"
        )
    try:
        agent.tell(folders=[folders[0], folders[-1]])
        for line in agent.lines:
            order = json.loads(line)
            if "start" in order:
                try:
                    child = _Child(agent, order["start"], order["environment"])
                except OSError as error:
                    agent.tell(exited=127, log=str(error))
            elif child and "signal" in order:
                child.process.send_signal(getattr(signal, order["signal"]))
            elif child and "send" in order:
                child.send(order["send"])
            elif child:
                child.stop()
    except (OSError, ValueError):
        # The agent has died in the middle of a line.
        pass
    finally:
        if child:
            child.process.terminate()
            child.exits_within(_HAND_OVER_SECONDS)
            child.stop()
        for folder in folders:
            shutil.rmtree(folder, ignore_errors=True)
