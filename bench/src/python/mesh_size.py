"""Starts a scheduler and many single-threaded workers at once, like a job array, and measures the mesh on loopback.

Prints a JSON line for each size. Needs Linux, `ss`, and an environment with Starling's Python package.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

DEATH_TIMEOUT_SECONDS = 300
# Unneeded connections are closed after 40 s at most.
SETTLE_SECONDS = 45
IDLE_SECONDS = 10
TASKS_PER_WORKER = 4


class Mesh:
    """The processes of one cluster, and their logs."""

    def __init__(self, program: str, folder: Path) -> None:
        self.program, self.folder = program, folder
        self.processes: list[psutil.Popen] = []
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"

    def start(self, name: str, *options: str) -> None:
        with (self.folder / f"{name}.log").open("w") as log:
            command = [self.program, "--name", name, *options]
            self.processes.append(psutil.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def stop(self) -> None:
        for process in self.running():
            process.kill()
        for process in self.processes:
            process.wait()

    def running(self) -> list[psutil.Popen]:
        return [process for process in self.processes if process.poll() is None]

    def count_in_logs(self, names: str, text: str) -> int:
        return sum(log.read_text().count(text) for log in self.folder.glob(f"{names}.log"))

    def worker_count(self) -> int:
        return self.count_in_logs("scheduler", "worker joined") - self.count_in_logs("scheduler", "worker lost")

    def cpu_seconds(self) -> float:
        return sum(sum(process.cpu_times()[:2]) for process in self.running())

    def sockets(self) -> list[tuple[int, int]]:
        """Returns the pid and the bytes sent for each established TCP socket of the cluster."""
        ss_output = subprocess.check_output(["ss", "-tinpOH", "state", "established"], text=True)
        pids = {process.pid for process in self.running()}
        found = [
            (parse_number(r"pid=(\d+)", line), parse_number(r"bytes_sent:(\d+)", line))
            for line in ss_output.splitlines()
        ]
        return [(pid, sent) for pid, sent in found if pid in pids]


def parse_number(pattern: str, text: str) -> int:
    found = re.search(pattern, text)
    return int(found[1]) if found else 0


def wait_until(mesh: Mesh, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEATH_TIMEOUT_SECONDS
    while not is_done() and time.monotonic() < deadline:
        if mesh.processes[0].poll() is not None:
            raise SystemExit((mesh.folder / "scheduler.log").read_text())
        time.sleep(0.1)


def measure_startup(mesh: Mesh, workers: int) -> dict[str, Any]:
    # Precompile the bytecode, as installing the package would.
    os.environ.update(PYTHONDONTWRITEBYTECODE="", PYTHONPYCACHEPREFIX=str(mesh.folder / "bytecode"))
    subprocess.run([sys.executable, "-m", "starling.worker", "--describe"], check=True, stdout=subprocess.DEVNULL)
    mesh.start("scheduler", "--role", "scheduler", "--listen", mesh.address, "--no-data-dir")
    wait_until(mesh, lambda: mesh.count_in_logs("scheduler", "is ready"))
    started, cpu_before = time.monotonic(), mesh.cpu_seconds()
    options = ["--role", "worker", "--join", mesh.address, "--listen", "127.0.0.1:0", "--threads", "1"]
    options += ["--python", sys.executable, "--death-timeout", f"{DEATH_TIMEOUT_SECONDS}s"]
    for worker in range(workers):
        mesh.start(f"worker{worker}", *options)
    wait_until(mesh, lambda: mesh.worker_count() >= workers)
    return {"joined_s": round(time.monotonic() - started, 1), "cpu_s": round(mesh.cpu_seconds() - cpu_before, 1)}


def measure_idle(mesh: Mesh) -> dict[str, Any]:
    time.sleep(SETTLE_SECONDS)
    workers = mesh.running()[1:]
    pids = {worker.pid for worker in workers}
    before, cpu_before, started = mesh.sockets(), mesh.cpu_seconds(), time.monotonic()
    time.sleep(IDLE_SECONDS)
    after, cpu, seconds = mesh.sockets(), mesh.cpu_seconds() - cpu_before, time.monotonic() - started
    sent = sum(sent for pid, sent in after if pid in pids) - sum(sent for pid, sent in before if pid in pids)
    memory = [worker.memory_full_info() for worker in workers]
    return {
        "connections": len(after) // 2,
        "idle_bytes_per_s": round(sent / seconds / len(workers)),
        "idle_cpu_percent": round(100 * cpu / seconds / len(workers), 2),
        "idle_rss_mb": round(sum(info.rss for info in memory) / len(workers) / 1e6, 1),
        "idle_private_mb": round(sum(info.uss for info in memory) / len(workers) / 1e6, 1),
    }


def measure_job(mesh: Mesh, workers: int) -> dict[str, Any]:
    from starling import Client

    def identify(value: int) -> tuple[int, int]:
        time.sleep(0.5)
        return value, os.getppid()

    def combine(parts: list[tuple[int, int]]) -> tuple[int, int]:
        return sum(value for value, _ in parts), len({parent for _, parent in parts})

    started, count = time.monotonic(), workers * TASKS_PER_WORKER
    with Client(mesh.address) as client:
        total, used = client.submit(combine, client.map(identify, range(count))).result(DEATH_TIMEOUT_SECONDS)
    if total != sum(range(count)):
        raise SystemExit(f"the job's answer is wrong: {total}")
    return {"job_s": round(time.monotonic() - started, 1), "workers_used": used}


def measure(program: str, workers: int, folder: Path) -> dict[str, Any]:
    mesh = Mesh(program, folder)
    try:
        metrics = (
            {"workers": workers} | measure_startup(mesh, workers) | measure_idle(mesh) | measure_job(mesh, workers)
        )
        return metrics | {
            "exited": workers + 1 - len(mesh.running()),
            "lost": mesh.count_in_logs("scheduler", "worker lost"),
            "taken_for_down": mesh.count_in_logs("*", "took this node for down"),
        }
    finally:
        mesh.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the path of `node`")
    parser.add_argument("workers", type=int, nargs="+")
    arguments = parser.parse_args()
    os.environ.update(STARLING_PROGRAM=arguments.program, STARLING_SECRET=secrets.token_hex(32))
    for workers in arguments.workers:
        with tempfile.TemporaryDirectory() as folder:
            print(json.dumps(measure(arguments.program, workers, Path(folder))), flush=True)


if __name__ == "__main__":
    main()
