"""Runs nodes and programs on loopback, with a home directory and an environment of their own."""

import os
import re
import shutil
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = Path(__file__).resolve().parent / "releases"
NODE = Path(os.environ["STARLING_PROGRAM"]).absolute()
SECRET = "the-secret-of-this-check-and-of-nothing-else"
"""The secret of the clusters that issued the stored tickets."""
TIMEOUT_SECONDS = 300


class Sandbox:
    def __init__(self, home: Path) -> None:
        self.home = home
        self.nodes: dict[Path, subprocess.Popen[bytes]] = {}
        self.environment = {
            "HOME": str(home),
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT / "python"),
            "STARLING_PROGRAM": str(NODE),
            "STARLING_SECRET": SECRET,
            "TMPDIR": str(home),
        }

    def close(self) -> None:
        """Kills the nodes and prints their logs, which pytest shows after a failure."""
        for log, process in reversed(self.nodes.items()):
            process.kill()
            process.wait()
            print(f"--- {log.name}", *log.read_text().splitlines()[-25:], sep="\n")

    def copy(self, stored: Path) -> Path:
        """Copies a file or folder, and restores the modes that a checkout loses: only the owner has access."""
        copy = self.home / stored.name
        (shutil.copytree if stored.is_dir() else shutil.copyfile)(stored, copy)
        for path in [copy, *copy.rglob("*")]:
            path.chmod(0o700 if path.is_dir() else 0o600)
        return copy

    def run(self, *command: str | Path) -> str:
        """Runs a command that must succeed, and returns its output."""
        result = subprocess.run(
            command, env=self.environment, cwd=self.home, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )
        line = " ".join(map(str, command))
        assert result.returncode == 0, f"`{line}` exited with {result.returncode}:\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, name: str, *command: str | Path) -> str:
        """Starts a node on a free port, and returns its address once it is ready."""
        log = self.home / f"{name}.log"
        with log.open("w") as file:
            command += ("--name", name, "--listen", "/ip4/127.0.0.1/tcp/0")
            process = self.nodes[log] = subprocess.Popen(
                command, env=self.environment, cwd=self.home, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while "is ready" not in log.read_text():
            assert process.poll() is None, f"{name} exited with {process.returncode}"
            assert time.monotonic() < deadline, f"{name} is not ready after {TIMEOUT_SECONDS} s"
            time.sleep(0.05)
        port = re.findall(r"listening on /ip4/127\.0\.0\.1/tcp/(\d+)", log.read_text())[0]
        return f"127.0.0.1:{port}"

    def start_scheduler(self, stored: Path | None, *command: str | Path) -> str:
        """Starts a scheduler on a copy of a stored data directory, or on a new one."""
        data = self.copy(stored) if stored else self.home / "new-data"
        return self.start("scheduler", *command, "--role", "scheduler", "--no-dashboard", "--data-dir", data)

    def start_worker(self, address: str, *command: str | Path) -> None:
        self.start("worker", *command, "--role", "worker", "--threads", "2", "--join", address)
