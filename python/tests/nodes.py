"""A test cluster whose nodes run as separate processes."""

from __future__ import annotations

import os
import re
import secrets
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from waiting import TIMEOUT_SECONDS, until

from starling import Client

TESTS = Path(__file__).parent
FOLDERS = sorted({file.parent for file in TESTS.rglob("*.py")})
"""Every folder of tests. Each is on the path of tests and workers, so no two files may have the same name."""
PYTHON_PATH = os.pathsep.join(map(str, [*FOLDERS, TESTS.parent]))
"""For a process that imports the tests' modules and the package."""


class Nodes:
    """A scheduler, and the workers that a test adds."""

    def __init__(self, program: str, folder: Path) -> None:
        self.program, self.folder = program, folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.secret = folder / "secret"
        self.secret.touch(0o600)
        self.secret.write_text(secrets.token_hex(32))
        self.address = "/ip4/127.0.0.1/tcp/0"

    def start_scheduler(self, *options: str) -> None:
        """Starts the scheduler, or starts it again with its data and address."""
        files = ["--data-dir", str(self.folder / "data"), "--scheduler-file", str(self.folder / "scheduler.json")]
        log = self.start("scheduler", ["--role", "scheduler", "--listen", self.address, *files, *options])
        listening = re.compile(r"listening on (/ip4/127\.0\.0\.1/tcp/\d+)\D")
        until(lambda: listening.search(log.read_text()))
        self.address = listening.findall(log.read_text())[0]

    def start_worker(
        self, name: str, *python_path: Path, options: Sequence[str] = ("--python", sys.executable)
    ) -> None:
        """Starts a worker, with these directories prepended to its Python path."""
        role = ["--role", "worker", "--join", self.address, "--listen", "/ip4/127.0.0.1/tcp/0", "--threads", "1"]
        self.start(name, [*role, *options], *python_path)

    def start(
        self, name: str, options: list[str], *python_path: Path, secret: Path | None = None, prefix: Sequence[str] = ()
    ) -> Path:
        """Returns the node's log. `prefix` is a command that executes the program."""
        command = [*prefix, self.program, "--name", name, "--secret-file", str(secret or self.secret), *options]
        paths = os.pathsep.join(map(str, [*python_path, PYTHON_PATH]))
        environment = {**os.environ, "PYTHONPATH": paths, "HOME": str(self.folder), "TMPDIR": str(self.folder)}
        log = self.folder / f"{name}.log"
        with log.open("wb") as file:
            self.processes[name] = subprocess.Popen(command, stdout=file, stderr=file, env=environment)
        return log

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def run(self, *command: str) -> str:
        """Runs a `starling` command against this cluster, and returns its output."""
        arguments = [self.program, *command, "--join", self.address, "--secret-file", str(self.secret)]
        environment = {**os.environ, "HOME": str(self.folder)}
        completed = subprocess.run(arguments, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        return completed.stdout + completed.stderr

    def client(self) -> Client:
        return Client(self.address, secret_file=str(self.secret), timeout=TIMEOUT_SECONDS)
