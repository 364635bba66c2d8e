"""One job on a new cluster. It runs as the first process of new namespaces, so all others end with it."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import secrets
import select
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import psutil

from harness.usage import Meter, list_tree, read_shared_bytes

from . import network

ADDRESS = f"{network.BRIDGE_ADDRESS}:8786"
_ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
_SAMPLE_SECONDS = 0.2


@dataclasses.dataclass(frozen=True)
class Trial:
    system: str
    job: str
    count: int
    files: str
    workers: int
    memory_limit: int
    rate: str
    timeout: float
    kill_after: float | None

    def command(self, module: str) -> list[str]:
        return [sys.executable, "-m", f"hosts.{module}", json.dumps(dataclasses.asdict(self))]

    def run(self) -> dict[str, Any]:
        """Returns `seconds`, `usage`, and either `wrong` or `error`."""
        paths = [str(Path(__file__).parents[1]), *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))]
        with tempfile.TemporaryDirectory(prefix="bench-hosts-") as home:
            variables = {"HOME": home, "TMPDIR": home, "STARLING_SECRET": secrets.token_hex(32)}
            variables["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, paths))
            ended = subprocess.run(
                [*_ISOLATED, *self.command("trial")], env=os.environ | variables, capture_output=True, text=True
            )
        if ended.returncode:
            sys.exit(f"{ended.stderr[-4000:]}error: no cluster started: hosts need `ip`, `tc` and user namespaces")
        return dict(json.loads(ended.stdout))


def _start_cluster(trial: Trial) -> list[subprocess.Popen[bytes]]:
    """Returns the workers."""
    if trial.system == "dask":
        program = [sys.executable, "-m", "dask"]
        scheduler = ["scheduler", "--host", network.BRIDGE_ADDRESS, "--no-dashboard"]
        worker = ["worker", ADDRESS, "--nthreads=1", f"--interface={network.INTERFACE}", "--no-dashboard"]
    else:
        program = [os.environ["STARLING_PROGRAM"]]
        scheduler = ["--role=scheduler", f"--listen={ADDRESS}", "--no-dashboard"]
        worker = ["--role=worker", f"--join={ADDRESS}", "--threads=1", f"--python={sys.executable}"]
    network.create_bridge()
    subprocess.Popen([*program, *scheduler], stdout=sys.stderr)
    hosts = [network.add_host(number + 1, trial.rate) for number in range(trial.workers)]
    worker.append(f"--memory-limit={trial.memory_limit}")
    return [subprocess.Popen([*host, *program, *worker], stdout=sys.stderr) for host in hosts]


def _measure(trial: Trial) -> dict[str, Any]:
    shared_bytes = read_shared_bytes()
    workers = _start_cluster(trial)
    client = subprocess.Popen(trial.command("client"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    assert client.stdout is not None
    if not client.stdout.readline():
        sys.exit("the client has ended")
    meter = Meter(psutil.Process(), shared_bytes)
    client_meter = Meter(psutil.Process(client.pid), foreign_shared_bytes=sys.maxsize)
    sent_before, start, kill_after = network.sent_bytes(), time.monotonic(), trial.kill_after
    while not select.select([client.stdout], [], [], _SAMPLE_SECONDS)[0]:
        elapsed = time.monotonic() - start
        if elapsed > trial.timeout:
            outcome = {"error": f"no answer within {trial.timeout:g} s"}
            break
        if kill_after is not None and elapsed > kill_after:
            _kill_tree(workers[-1].pid)
            kill_after = None
        meter.sample()
        client_meter.sample()
    else:
        outcome = json.loads(client.stdout.readline() or '{"error": "the client has ended"}')
    seconds, usage, client_usage = time.monotonic() - start, meter.stop(), client_meter.stop()
    usage |= {"client_s": client_usage["cpu_s"], "client_mb": client_usage["peak_mb"]}
    return {**outcome, "seconds": seconds, "usage": usage | {"sent_mb": (network.sent_bytes() - sent_before) / 1e6}}


def _kill_tree(pid: int) -> None:
    for process in list_tree(psutil.Process(pid)):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


if __name__ == "__main__":
    print(json.dumps(_measure(Trial(**json.loads(sys.argv[1])))))
