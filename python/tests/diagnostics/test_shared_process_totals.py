"""The metrics of workers that share a process add up to the process's totals."""

from __future__ import annotations

import os
import re
import time
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, wait

pytestmark = pytest.mark.slow

BALLAST_BYTES = 200_000_000


def per_worker(client: Client, family: str) -> dict[str, float]:
    link = urllib.parse.urlsplit(client.dashboard_link or "")
    token = re.findall(r"token=([\w-]+)", link.geturl())
    headers = {"Authorization": f"Bearer {token[0]}"} if token else {}
    request = urllib.request.Request(f"http://{link.netloc}/metrics", headers=headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        request, timeout=TIMEOUT_SECONDS
    ) as response:
        found = re.findall(
            rf'^starling_worker_{family}{{.*name="(.*)"}} (\S+)$', response.read().decode(), re.MULTILINE
        )
    return {name: float(value) for name, value in found}


def spin_with_ballast(folder: Path) -> int:
    ballast = b"x" * BALLAST_BYTES
    (folder / "begun").touch()
    while not (folder / "gate").exists():
        pass
    return len(ballast)


def test_a_task_counts_for_its_own_worker_alone(tmp_path: Path) -> None:
    with Client(n_workers=3, threads_per_worker=1, dashboard_address="127.0.0.1:0", set_as_default=False) as client:
        running = client.submit(spin_with_ballast, tmp_path, workers=["worker-1"])
        until((tmp_path / "begun").exists)

        def is_busiest() -> bool:
            time.sleep(0.2)
            cores = per_worker(client, "cpu_cores")
            return len(cores) == 3 and cores["worker-1"] > 2 * max(cores["worker-0"], cores["worker-2"], 0.01)

        until(is_busiest)
        memory = per_worker(client, "process_memory_bytes")
        (tmp_path / "gate").touch()
        assert running.result() == BALLAST_BYTES
        assert memory["worker-1"] > BALLAST_BYTES
        assert sum(memory.values()) < 2 * BALLAST_BYTES


@pytest.mark.linux_only
def test_a_result_that_workers_share_counts_once() -> None:
    with Client(n_workers=3, threads_per_worker=1, dashboard_address="127.0.0.1:0", set_as_default=False) as client:
        wait(result := client.submit(os.urandom, BALLAST_BYTES))
        client.replicate(result)
        until(lambda: sum(per_worker(client, "memory_bytes").values()) >= 3 * BALLAST_BYTES)
        until(lambda: BALLAST_BYTES < sum(per_worker(client, "process_memory_bytes").values()) < 2 * BALLAST_BYTES)
