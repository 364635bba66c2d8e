"""Supervision of a client process and its cluster: measures them from outside, and kills them on timeout."""

from __future__ import annotations

import ipaddress
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from multiprocessing import Pipe
from pathlib import Path
from typing import Any

import psutil

from .client import RunFailed, Setup
from .usage import Meter, list_tree, read_shared_bytes, wait_until_idle

# The timeout of untimed steps: cluster startup and fetching an answer.
SETUP_TIMEOUT_S = 120
CLOSE_TIMEOUT_S = 3
SAMPLE_INTERVAL_S = 0.05


class Session:
    """A client process and its cluster, with extra environment `variables`. After a `RunFailed`, only `close` works."""

    def __init__(self, setup: Setup, variables: Mapping[str, str]) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="starling-bench-", ignore_cleanup_errors=True)
        self._log = Path(self._folder.name, "log")
        self._foreign_shared_bytes = read_shared_bytes()
        self._connection, child_connection = Pipe()
        with child_connection, self._log.open("w") as log:
            self._process = psutil.Popen(
                [sys.executable, "-c", "from harness.client import main; main()", str(child_connection.fileno())],
                env=make_environment(self._folder.name, variables),
                cwd=self._folder.name,
                pass_fds=[child_connection.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        # If the client dies, these are no longer its descendants.
        self._cluster_processes: list[psutil.Process] = []
        try:
            self._request(setup, SETUP_TIMEOUT_S)
            self._cluster_processes = list_tree(self._process)
            require_loopback(self._cluster_processes)
        except BaseException:
            self.close()
            raise

    def run(self, function: str, timeout_s: float) -> tuple[float, dict[str, float], Any]:
        """Runs a workload once, and returns its seconds, resource usage and answer."""
        wait_until_idle(self._process)
        meter = Meter(self._process, self._foreign_shared_bytes)
        seconds = self._request(function, timeout_s, meter.sample)
        usage = meter.stop()
        return seconds, usage, self._request(None, SETUP_TIMEOUT_S)

    def close(self) -> None:
        processes = {*self._cluster_processes, *list_tree(self._process)}
        self._connection.close()
        psutil.wait_procs([self._process], CLOSE_TIMEOUT_S)
        processes.update(list_tree(self._process))
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(processes, CLOSE_TIMEOUT_S)
        self._folder.cleanup()

    def _request(self, request: object, timeout_s: float, while_waiting: Callable[[], None] = lambda: None) -> Any:
        deadline = time.monotonic() + timeout_s
        try:
            self._connection.send(request)
            while not self._connection.poll(SAMPLE_INTERVAL_S):
                while_waiting()
                if time.monotonic() > deadline:
                    raise RunFailed(f"no answer within {timeout_s:g} s")
            reply = self._connection.recv()
        except (EOFError, ConnectionError) as error:
            last_line = self._log.read_text(errors="replace").strip().rpartition("\n")[2]
            raise RunFailed(f"the client has ended: {last_line[:300] or 'no output'}") from error
        if isinstance(reply, RunFailed):
            raise reply
        return reply


def make_environment(folder: str, variables: Mapping[str, str]) -> dict[str, str]:
    """The environment of a client that has `folder` as its working, home and temporary directory."""
    environment = {**os.environ, **variables, "HOME": folder, "TMPDIR": folder}
    environment |= dict.fromkeys(["OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"], "1")
    paths = [str(Path(__file__).parents[1]), *environment.get("PYTHONPATH", "").split(os.pathsep)]
    environment["PYTHONPATH"] = os.pathsep.join(os.path.abspath(path) for path in paths if path)
    if os.sep in environment.get("STARLING_PROGRAM", ""):
        environment["STARLING_PROGRAM"] = os.path.abspath(environment["STARLING_PROGRAM"])
    return environment


def require_loopback(processes: list[psutil.Process]) -> None:
    """Other systems' clusters are unauthenticated, so they must not be reachable from other machines."""
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            for socket in process.net_connections("tcp"):
                if socket.status == psutil.CONN_LISTEN and not ipaddress.ip_address(socket.laddr.ip).is_loopback:
                    raise RunFailed(f"the cluster listens on {socket.laddr.ip}, which is not a loopback address")
