"""Machines for clusters that are started by hand, with the commands that a user types.

Each has its own network, host name and home, in namespaces that need no root. They hang on one switch, which has no way
out. Every home is mounted at the same path, as on real machines.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from nodes import PYTHON_PATH
from waiting import TIMEOUT_SECONDS

FIRST = "10.7.0.11"
"""The address of the first machine of a lab."""
WITH_PYTHON = ("--python", sys.executable)
_HOLD = ("sh", "-c", "echo ready && exec cat")


def eventually(condition: Callable[[], object], *shown: Process) -> None:
    """Like `until`, for conditions that cost a process. A failure shows the output of these processes."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "\n\n".join(process.output for process in shown)
        time.sleep(0.3)


class Process:
    def __init__(self, popen: subprocess.Popen[bytes], log: Path) -> None:
        self.popen, self.log = popen, log

    @property
    def output(self) -> str:
        return self.log.read_text()

    @property
    def is_running(self) -> bool:
        return self.popen.poll() is None

    def says(self, text: str) -> Process:
        eventually(lambda: not self.is_running or text in self.output, self)
        assert text in self.output
        return self

    def ready(self) -> Process:
        return self.says(" is ready")

    def line_with(self, text: str) -> str:
        return next(line for line in self.says(text).output.splitlines() if text in line)

    def exit_code(self) -> int:
        eventually(lambda: not self.is_running, self)
        return self.popen.returncode

    def succeeds(self) -> str:
        assert self.exit_code() == 0, self.output
        return self.output

    def fails(self) -> str:
        assert self.exit_code() != 0, self.output
        return self.output

    def stop(self) -> str:
        self.popen.send_signal(signal.SIGTERM)
        return self.succeeds()

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.popen.pid, signal.SIGKILL)
        self.popen.wait()


class Machine:
    def __init__(self, lab: Lab, name: str, address: str) -> None:
        self.lab, self.name, self.address = lab, name, address
        self.files = lab.folder / f"disk-{len(lab.machines)}"
        """Its home, as the test sees it."""
        self.write(".config/starling/secret", lab.secret).chmod(0o600)
        holder = lab.hold([*lab.enter, "unshare", "--net", "--uts", "--mount"])
        self.enter = ["nsenter", "-t", str(holder), "--preserve-credentials", "--user", "--net", "--uts", "--mount"]
        port = f"port{len(lab.machines)}"
        lab.sh(f"ip link add {port} type veth peer name eth0 netns {holder} && ip link set {port} master switch up")
        prefix = "64 nodad" if ":" in address else "24"
        self.sh(f"ip link set lo up && ip link set eth0 up && ip addr add {address}/{prefix} dev eth0")
        self.sh(f"hostname {name} && mount --bind {self.files} {lab.home}")

    def write(self, path: str, content: str) -> Path:
        file = self.files / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content)
        return file

    def sh(self, script: str) -> None:
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)

    def start(self, *command: str, stdout: int | None = None, **variables: str) -> Process:
        log = self.lab.folder / f"{len(self.lab.processes)}-{self.name}.log"
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.lab.home), "PYTHONPATH": PYTHON_PATH}
        environment |= {"STARLING_PROGRAM": self.lab.program, "STARLING_NO_BUILD_NOTE": "1", **variables}
        with log.open("wb") as file:
            popen = subprocess.Popen(
                [*self.enter, "sh", "-c", 'cd && exec "$@"', "sh", *command],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=file if stdout is None else stdout,
                stderr=file,
                start_new_session=True,
            )
        self.lab.processes.append(Process(popen, log))
        return self.lab.processes[-1]

    def starling(self, *arguments: str, **options: Any) -> Process:
        return self.start(self.lab.program, *arguments, **options)

    def join(self, *arguments: str, **options: Any) -> Process:
        return self.starling("--join", FIRST, "--threads", "1", *arguments, **options)

    def python(self, program: str, address: str = FIRST) -> Process:
        """Starts a program that has a `client`."""
        start = f"import starling\nclient = starling.Client({address!r}, timeout={TIMEOUT_SECONDS})\n"
        return self.start(sys.executable, "-uc", start + textwrap.dedent(program))

    def status(self) -> dict[str, Any]:
        """As this machine's own node sees it. It is empty if that does not answer."""
        command = self.starling("status", "--output", "json")
        command.exit_code()
        return next((json.loads(line) for line in command.output.splitlines() if line.startswith("{")), {})

    def live_voters(self) -> set[str]:
        """Empty without a leader."""
        status = self.status()
        return {voter["name"] for voter in status["voters"] if voter["is_live"]} if status.get("leader") else set()


class Lab:
    def __init__(self, program: str, folder: Path) -> None:
        self.program, self.folder, self.secret = program, folder, secrets.token_hex(32)
        self.home = folder / "home"
        self.home.mkdir()
        self.machines: list[Machine] = []
        self.processes: list[Process] = []
        self._holders: list[subprocess.Popen[bytes]] = []
        holder = self.hold(["unshare", "--map-root-user", "--net"])
        self.enter = ["nsenter", "-t", str(holder), "--preserve-credentials", "--user", "--net"]
        self.sh("ip link add switch type bridge && ip link set switch up")

    def hold(self, prefix: list[str]) -> int:
        """Starts a process that keeps new namespaces, until its input closes."""
        holder = subprocess.Popen([*prefix, *_HOLD], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._holders.append(holder)
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"ready\n"
        return holder.pid

    def sh(self, script: str) -> None:
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)

    def machine(self, name: str, address: str | None = None) -> Machine:
        self.machines.append(Machine(self, name, address or f"10.7.0.{11 + len(self.machines)}"))
        return self.machines[-1]

    def add(self, *names: str) -> list[Machine]:
        return [self.machine(name) for name in names]

    def usual_command(self, machine: Machine, *options: str) -> Process:
        """`starling` on the first machine, and `starling --join` on the others."""
        return machine.starling("--threads", "1", *options) if machine is self.machines[0] else machine.join(*options)

    def start_voters(self, *names: str, options: tuple[str, ...] = ()) -> dict[str, Process]:
        """Starts a cluster on new machines, of which the first three vote."""
        nodes = {}
        for machine in self.add(*names):
            nodes[machine.name] = self.usual_command(machine, *options).ready()
            if len(nodes) == 3:
                eventually(lambda: len(self.machines[0].live_voters()) == 3, *nodes.values())
        return nodes

    def close(self) -> None:
        for process in self.processes:
            if process.is_running:
                process.kill()
        for holder in self._holders:
            holder.communicate()


@contextlib.contextmanager
def open_lab(program: str, folder: Path) -> Iterator[Lab]:
    probe = "unshare --map-root-user --net --uts --mount ip link add switch type bridge && command -v nsenter hostname"
    if subprocess.run(probe, shell=True, capture_output=True).returncode:
        pytest.skip("network-namespaces: unshare and ip cannot make a network namespace with a bridge")
    with contextlib.closing(Lab(program, folder)) as lab:
        yield lab
