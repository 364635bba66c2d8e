"""Manual and adaptive scaling, and the addresses of a local cluster."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urljoin, urlparse
from urllib.request import ProxyHandler, Request, build_opener

import dask
import pytest
from nodes import TESTS, Nodes
from waiting import TIMEOUT_SECONDS, is_running, until

from starling import Adaptive, Client, Cluster, ClusterLost, Environ, LocalCluster, wait

pytestmark = pytest.mark.slow

QUICK: dict[str, Any] = {"interval": "50 ms", "target_duration": "100 ms"}


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(n_workers=0, memory_limit="1GB", dashboard_address=":0") as cluster:
        yield cluster


def run_once(number: int, folder: Path) -> bytes:
    """Waits for the file `go`. A second run fails."""
    (folder / f"began-{number}").touch(exist_ok=False)
    until((folder / "go").exists)
    return bytes([number]) * 100_000


def count_started(folder: Path) -> int:
    return len(list(folder.glob("began-*")))


def get(link: str | None, path: str, **headers: str) -> str:
    """Reads a route with the token of the link, if it has one."""
    link, _, token = str(link).partition("#token=")
    headers |= {"Authorization": f"Bearer {token}"} if token else {}
    with build_opener(ProxyHandler({})).open(
        Request(urljoin(link, path), headers=headers), timeout=TIMEOUT_SECONDS
    ) as response:
        return str(response.read().decode())


def test_scaling_down_keeps_running_tasks_and_results(cluster: LocalCluster, tmp_path: Path) -> None:
    with Client(cluster) as client:
        cluster.scale(memory="2.5 GB")
        futures = client.map(run_once, range(6), folder=tmp_path)
        until(lambda: count_started(tmp_path) == 3)
        assert sorted(cluster.workers) == [0, 1, 2]
        processes = client.run_once(os.getpid).values()
        cluster.scale(0)
        (tmp_path / "go").touch()
        until(lambda: len(cluster.workers) == 1)
        assert [result[0] for result in client.gather(futures)] == list(range(6))
        del futures
        until(lambda: not cluster.workers and not any(map(is_running, processes)))


@pytest.mark.base
def test_an_adaptive_cluster_follows_the_load(cluster: LocalCluster, tmp_path: Path) -> None:
    with Client(cluster) as client:
        cluster.adapt(maximum=2, **QUICK)
        futures = client.map(run_once, range(6), folder=tmp_path)
        until(lambda: count_started(tmp_path) == 2)
        (tmp_path / "go").touch()
        wait(futures)
        until(lambda: len(cluster.workers) == 1)
        assert len(client.gather(futures)) == 6
        del futures
        until(lambda: not cluster.workers)
        assert client.scatter(7, timeout=TIMEOUT_SECONDS).result() == 7


@pytest.mark.full_program
def test_a_subclass_of_adaptive_sets_the_size(caplog: pytest.LogCaptureFixture) -> None:
    class WithSpares(Adaptive):
        spares: Any = 1

        async def target(self) -> int:
            return await super().target() + self.spares

        async def workers_to_close(self, target: int) -> None: ...

    with LocalCluster(n_workers=0, dashboard_address=None) as cluster, Client(cluster, set_as_default=False) as client:
        with pytest.warns(UserWarning, match="workers_to_close will not be called"):
            adaptive: Any = cluster.adapt(Adaptive=WithSpares, maximum=3, interval=0.05)
        until(lambda: len(cluster.observed) == 1)
        result = client.submit(abs, -1)
        until(lambda: len(cluster.observed) == 2 and cluster.observed == cluster.requested == adaptive.plan)
        adaptive.spares = None
        until(lambda: "WithSpares.target has failed" in caplog.text)
        adaptive.spares = 0
        until(lambda: len(cluster.observed) == 1)
        assert result.result(TIMEOUT_SECONDS) == 1


def test_workers_with_state_stay(cluster: LocalCluster) -> None:
    with Client(cluster) as client:
        cluster.scale(3)
        actor = client.submit(list, actor=True, workers="worker-1").result()
        actor.append(7).result()
        lock = client.submit(threading.Lock, workers="worker-2")
        client.submit(lambda lock: lock.acquire(), lock).result()
        cluster.scale(0)
        until(lambda: sorted(cluster.workers) == [1, 2])
        assert (actor.pop().result(), client.submit(lambda lock: lock.locked(), lock).result()) == (7, True)
        del actor, lock
        until(lambda: not cluster.workers)


def test_a_later_worker_is_set_up(cluster: LocalCluster, tmp_path: Path) -> None:
    with Client(cluster) as client:
        client.register_worker_callbacks(lambda: os.environ.update(COLOUR="red"))
        (tmp_path / "shapes.py").write_text("import os; os.environ['SHAPE'] = 'round'")
        assert client.upload_file(tmp_path / "shapes.py") == client.register_plugin(Environ({"SIZE": 3})) == {}
        for _ in range(2):
            cluster.scale(1)
            assert client.gather(client.map(os.getenv, ["COLOUR", "SHAPE", "SIZE"])) == ["red", "round", "3"]
            cluster.scale(0)
            until(lambda: not cluster.workers)


def test_a_cluster_has_the_logs_of_its_nodes(cluster: LocalCluster) -> None:
    with Client(cluster) as client:
        cluster.scale(1)
        wait(client.submit(divmod, 1, 0))
        (worker,) = client.nthreads()
        until(lambda: "ZeroDivisionError" in cluster.get_logs()[worker])
        assert list(cluster.get_logs(workers=False)) == ["Cluster", "Scheduler"]
        assert client.get_versions(packages=None)["scheduler"]["packages"]["python"] is None


def test_a_worker_that_was_retired_by_hand_is_replaced_by_scale() -> None:
    with LocalCluster(2, 1, dashboard_address=None) as cluster, Client(cluster) as client:
        client.retire_workers(["worker-0"])
        assert list(cluster.workers) == [1]
        cluster.scale(2)
        until(lambda: sorted(cluster.workers) == [1, 2])


def test_a_worker_that_is_slow_to_leave_is_not_listed_after_its_retirement(nodes: Nodes) -> None:
    nodes.start_worker("slow")
    nodes.start_worker("staying")
    with nodes.client() as client:
        client.wait_for_workers(2)
        slow = nodes.processes["slow"]
        slow.send_signal(signal.SIGSTOP)
        resumption = threading.Timer(1, slow.send_signal, [signal.SIGCONT])
        resumption.start()

        retired = client.retire_workers(names=["slow"])
        listed = client.scheduler_info()["workers"]

        resumption.join()
        assert [worker["name"] for worker in retired.values()] == ["slow"]
        assert [worker["name"] for worker in listed.values()] == ["staying"]


def test_invalid_sizes_are_rejected(cluster: LocalCluster) -> None:
    with pytest.raises(ValueError, match="at least 0"):
        cluster.scale(-1)
    with pytest.raises(ValueError, match="raise the maximum"):
        cluster.adapt(3, 2)
    with pytest.raises(ValueError, match="interval is 0"):
        cluster.adapt(interval=0)
    cluster.close()
    with pytest.raises(RuntimeError, match="closed"):
        cluster.scale(1)


class QueuedCluster(Cluster):
    """Its jobs stay pending. The first one is refused."""

    def __init__(self) -> None:
        self.queue: set[str] = set()
        super().__init__(workers_per_job=4, name="job", dashboard_address=None)

    def _start_job(self, name: str) -> None:
        if name == "job-0":
            raise OSError("the queue is closed")
        self.queue.add(name)

    def _stop_job(self, name: str) -> None:
        self.queue.remove(name)


def test_jobs_are_retried_and_cancelled(caplog: pytest.LogCaptureFixture) -> None:
    with QueuedCluster() as cluster:
        cluster.scale(5)
        until(lambda: cluster.queue == {"job-2", "job-3"})
        assert "the queue is closed" in caplog.text
        assert "the queue is closed" in cluster.get_logs()["Cluster"]
        cluster.scale(jobs=1)
        until(lambda: list(cluster.workers) == ["job-2"])
        with pytest.raises(TimeoutError, match="0 of 4 workers"):
            cluster.wait_for_workers(4, timeout=0.01)
    assert not cluster.queue


def test_stopping_adapt_does_not_replace_retiring_jobs(nodes: Nodes, tmp_path: Path) -> None:
    class NodeCluster(Cluster):
        def _start_job(self, name: str) -> None:
            nodes.start_worker(name)

        def _stop_job(self, name: str) -> None:
            nodes.kill(name)

    # Its threads are enough for the load.
    nodes.start("other", ["--role=worker", "--join", nodes.address, "--listen=127.0.0.1:0", "--threads=4"])
    with NodeCluster(name="job", join=nodes.address, secret_file=nodes.secret) as cluster, Client(cluster) as client:
        cluster.scale(1)
        cluster.wait_for_workers(2, TIMEOUT_SECONDS)
        future = client.submit(run_once, 0, tmp_path)
        until(lambda: count_started(tmp_path))
        adaptive = cluster.adapt(**QUICK)
        nodes.processes["job-0"].terminate()
        until(lambda: cluster._scaler.size == 0)
        adaptive.stop()
        (tmp_path / "go").touch()
        until(lambda: not cluster.workers)
        assert future.result(TIMEOUT_SECONDS)[0] == 0


def test_a_cluster_closes_after_the_programs_exit_handlers() -> None:
    script = """
import atexit
atexit.register(lambda: print(cluster.status))
import starling
atexit.register(lambda: print(cluster.status))
cluster = starling.LocalCluster(0, dashboard_address=None)
"""
    assert subprocess.check_output([sys.executable, "-c", script], cwd=TESTS.parent).split() == [b"running", b"closed"]


def test_an_asynchronous_cluster_takes_the_options_of_dask() -> None:
    async def main() -> None:
        options: dict[str, Any] = {"security": None, "protocol": "tcp://", "scheduler_kwargs": {"dashboard": False}}
        cluster: Any = await LocalCluster(0, host="tcp://localhost:0", asynchronous=True, **options)
        async with cluster:
            await cluster.scale(1)
            await cluster.wait_for_workers(1)
            assert (len(cluster.scheduler_info["workers"]), cluster.dashboard_link) == (1, None)
        assert cluster.status == "closed"

    asyncio.run(main())


def test_the_address_is_enough_only_with_the_users_secret(cluster: LocalCluster, tmp_path: Path) -> None:
    assert urlparse(cluster.scheduler_address).hostname == "127.0.0.1"
    cluster.adapt(**QUICK)
    with Client(cluster.scheduler_address) as client:
        assert (client.submit(abs, -1).result(), client.dashboard_link) == (1, cluster.dashboard_link)
        until(lambda: not cluster.workers)
    (tmp_path / "other").touch(0o600)
    (tmp_path / "other").write_text("x" * 40)
    with pytest.raises(ClusterLost, match="secret"):
        Client(cluster.scheduler_address, secret_file=str(tmp_path / "other"))
    secret = Path(cluster._secret_file)
    assert secret.stat().st_mode & 0o77 == 0
    cluster.close()
    assert not secret.exists()


def test_the_dashboard_reports_the_demand(cluster: LocalCluster) -> None:
    with Client(cluster) as client:
        link, _futures = client.dashboard_link, client.map(abs, range(30))
        assert "app.js" in get(link, "")
        until(lambda: json.loads(get(link, "api/v1/scaling"))["desired_workers"] == 3)
        assert "\nstarling_scheduler_desired_workers 3\n" in get(link, "metrics")


def test_everybody_needs_the_token_of_the_link(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    direct = str(cluster.dashboard_link)
    monkeypatch.setenv("JUPYTERHUB_SERVICE_PREFIX", "/user/ada/")
    with dask.config.set({"distributed.dashboard.link": "{JUPYTERHUB_SERVICE_PREFIX}proxy/{port}/status"}):
        path, token = str(cluster.dashboard_link).split("#token=")
    assert (path, urlparse(direct).fragment) == (f"/user/ada/proxy/{urlparse(direct).port}/status", f"token={token}")
    assert get(direct, "api/v1/scaling", Via="proxy")
    with pytest.raises(HTTPError, match="401") as refused:
        get(direct.partition("#")[0], "api/v1/scaling")
    refused.value.close()


def test_commands_scale_a_cluster_across_a_new_scheduler(nodes: Nodes, tmp_path: Path) -> None:
    joined = [nodes.program, "--join", nodes.address, "--secret-file", str(nodes.secret)]
    worker = [*joined, "--role", "worker", "--listen", "127.0.0.1:0", "--threads", "1", "--python", sys.executable]
    up = f'echo $$ > "$STARLING_GROUP.pid"; exec {shlex.join(worker)} --name "$STARLING_GROUP"'
    command = [nodes.program, "autoscale", *joined[1:], "--up", up, "--down", 'rm "$STARLING_GROUP.pid"']
    command += ["--maximum=2", "--interval=0.05", "--cooldown=0.5", "--target-duration=0.1"]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    autoscaler = nodes.processes["autoscaler"] = subprocess.Popen(command, cwd=tmp_path, env=environment)
    try:
        with nodes.client() as client:
            futures = client.map(run_once, range(4), folder=tmp_path)
            until(lambda: count_started(tmp_path) == 2)
            nodes.kill("scheduler")
            nodes.start_scheduler()
            (tmp_path / "go").touch()
            until(lambda: len(list(tmp_path.glob("*.pid"))) == 1)
            assert [result[0] for result in client.gather(futures)] == [0, 1, 2, 3]
        until(lambda: not list(tmp_path.glob("*.pid")))
        autoscaler.terminate()
        assert autoscaler.wait(TIMEOUT_SECONDS) == 0
    finally:
        for process in filter(is_running, (int(file.read_text()) for file in tmp_path.glob("*.pid"))):
            os.kill(process, 9)
