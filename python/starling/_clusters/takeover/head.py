"""The process beside Dask's scheduler that hosts Starling's, and reports its load.

Its standard input is a socket to the keeper. It writes one JSON object a line there, first the ports and then the
loads, and reads target durations. It exits when the socket closes or the scheduler ends.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, Final

from starling import errors
from starling._clusters.deploy.companion import Companion
from starling._core import dataset_names
from starling._core.session import Session
from starling._settings import config, nodes

_START_SECONDS: Final = 60.0
_REQUEST_SECONDS: Final = 10.0
_INTERVAL_SECONDS: Final = 0.25
_INTERVAL_SECONDS_PER_WORKER: Final = 0.01
_GUARD: Final = """
import sys
sys.path[:] = filter(None, sys.path)
import os, signal
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, signal.SIG_IGN)
sys.stdin.buffer.read()
try:
    os.kill(int(sys.argv[1]), signal.SIGKILL)
except ProcessLookupError:
    pass
"""


def main(folder: str, host: str, port: str) -> None:
    """Runs the scheduler, with the secret in `STARLING_SECRET` and its files in the folder."""
    secret_file = os.path.join(folder, "secret")
    with open(os.open(secret_file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(os.environ.pop("STARLING_SECRET"))
    settings = config.user_settings()
    # The platform ends an idle cluster.
    settings.pop("distributed.scheduler.idle-timeout", None)
    environment = nodes.scheduler_environment(settings)
    options = [f"--host={host}", f"--port={port}", f"--secret-file={secret_file}", "--dashboard-address=127.0.0.1:0"]
    had_folder = os.path.isdir(f"/tmp/starling-clusters-{os.geteuid()}")
    try:
        companion = Companion(["--workers=0", *options], _START_SECONDS, environment)
        with _start_guard(companion):
            _unpublish_secret(companion.hello["hosted"]["secret_file"], had_folder)
            _Reporter(companion.session).run()
    except (OSError, errors.StarlingError) as error:
        sys.exit(f"error: {error}")


def _start_guard(companion: Companion) -> subprocess.Popen[bytes]:
    """Starts a process that kills the companion when its input closes, as it does however this process ends.

    A companion whose socket closes tells its clients that the cluster was shut down, and their jobs fail. After a kill
    they wait for the next scheduler. So the guard keeps that socket open.
    """
    command = [sys.executable, "-S", "-c", _GUARD, str(companion._process.pid), "starling-guard"]
    descriptors = [companion.connection.fileno()]
    return subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=descriptors, start_new_session=True)


def _unpublish_secret(published: str | None, had_folder: bool) -> None:
    """Removes the copies of the secret that a companion writes for its user's other programs, one for each address.
    Nobody needs them here, and they would outlive a companion that is killed."""
    if published is not None:
        first = Path(published)
        secret = first.read_bytes()
        for copy in first.parent.glob(f"*:{_port_of(first.name)}"):
            with contextlib.suppress(OSError):
                if copy.read_bytes() == secret:
                    copy.unlink()
                    Path(f"{copy}.lock").unlink()
        # A cluster of the same user that starts now may be about to write there, unless the folder is new.
        if not had_folder:
            with contextlib.suppress(OSError):
                first.parent.rmdir()


class _Reporter:
    def __init__(self, session: Session) -> None:
        self._session, self._keeper = session, socket.socket(fileno=0)
        self._is_stopped = threading.Event()
        self._target_ms = 5000
        dashboard = session.rpc("dashboard")
        self._dashboard_port, self._token = _port_of(dashboard["addr"]), dashboard["token"]

    def run(self) -> None:
        threading.Thread(target=self._read_keeper, daemon=True).start()
        port = _port_of(self._session.rpc("scheduler")["address"])
        self._send({"ports": {"scheduler": port, "dashboard": self._dashboard_port}, "token": self._token})
        pause = 0.0
        while not self._is_stopped.wait(pause):
            if self._session.is_over:
                raise errors.ClusterLost("the scheduler has ended")
            pause = _INTERVAL_SECONDS
            with contextlib.suppress(OSError, errors.StarlingError):
                self._send(load := self._load())
                pause = max(pause, len(load["nodes"]) * _INTERVAL_SECONDS_PER_WORKER)

    def _read_keeper(self) -> None:
        with contextlib.suppress(OSError):
            for line in self._keeper.makefile():
                if line.strip():
                    self._target_ms = max(round(json.loads(line) * 1000), 1)
        self._is_stopped.set()

    def _send(self, message: object) -> None:
        self._keeper.sendall(json.dumps(message).encode() + b"\n")

    def _load(self) -> dict[str, Any]:
        """The fields of `agents.scaling.Load`."""

        def ask(method: str, **details: Any) -> Any:
            return self._session.rpc(method, _REQUEST_SECONDS, **details)

        # In this order, the results of a worker that has just left show at those that took them.
        workers = ask("workers")
        metrics = ask("metrics", workers=None)
        surplus = {worker["name"] for worker in self._ask_dashboard("scaling").get("surplus", ())}
        loads: dict[str, dict[str, Any]] = {}
        for worker in workers:
            figures = metrics.get(worker["id"], {})
            load = {
                "tasks": figures.get("processing", 0),
                "outputs": figures.get("outputs", 0),
                "nbytes": figures.get("managed_bytes", 0) + figures.get("spilled_bytes", 0),
                "memory": figures.get("process_bytes", 0),
            }
            # After a restart of Dask's worker, its former node may still be handing over.
            former = loads.get(worker["name"], {})
            loads[worker["name"]] = {name: value + former.get(name, 0) for name, value in load.items()}
            loads[worker["name"]]["is_surplus"] = worker["name"] in surplus and not former
        demand = ask("demand", target_ms=self._target_ms)
        # Listing scans the tasks of a job, so a busy scheduler is spared it.
        may_be_blocked = demand["needs_worker"] and not demand["threads"]
        return {
            **demand,
            "is_blocked": may_be_blocked and bool(self._ask_dashboard("tasks?state=no_worker").get("tasks")),
            "finished": ask("task_stream")["end"],
            "nodes": loads,
            "has_datasets": bool(dataset_names.published(ask("data_sets"))),
        }

    def _ask_dashboard(self, path: str) -> dict[str, Any]:
        """Reads figures that only the dashboard has. The result is empty if it does not answer."""
        api = http.client.HTTPConnection("127.0.0.1", self._dashboard_port, _REQUEST_SECONDS)
        with contextlib.closing(api), contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            api.request("GET", f"/api/v1/{path}", headers={"Authorization": f"Bearer {self._token}"})
            return dict(json.load(api.getresponse()))
        return {}


def _port_of(address: str) -> int:
    return int(address.rpartition(":")[2])
