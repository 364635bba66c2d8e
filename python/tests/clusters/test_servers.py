"""`Scheduler`, `Worker` and `Nanny`, started by a program as in Dask's manual."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from starling import (
    Client,
    ClusterLost,
    LocalCluster,
    Nanny,
    Scheduler,
    SchedulerPlugin,
    Worker,
    WorkerPlugin,
    get_worker,
    worker_client,
)

pytestmark = pytest.mark.slow

HERE = {"host": "127.0.0.1"}


@pytest.fixture(autouse=True)
def private_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


async def until(condition: Callable[[], object]) -> None:
    for _ in range(6000):
        if condition():
            return
        await asyncio.sleep(0.01)
    raise TimeoutError


class Marker(WorkerPlugin):
    name = "marker"

    def setup(self, worker: Any) -> None:
        worker.marked_in = os.getpid()


@pytest.mark.base
def test_a_worker_runs_tasks_in_threads_of_this_program() -> None:
    class Custom(Worker):
        def __init__(self, *args: Any, **options: Any) -> None:
            super().__init__(*args, **options)
            self.lock = threading.Lock()

    def nested() -> int:
        with worker_client() as client:
            return client.submit(abs, -3).result()

    async def main() -> None:
        plugin, worker = Marker(), None
        async with Scheduler(**HERE) as s, Client(s.address, asynchronous=True) as client:
            worker = Custom(s.address, nthreads=1, name=7, resources={"GPU": 1}, memory_limit="1 GB", plugins=[plugin])
            assert worker.status == "created"
            async with worker:
                assert (worker.status, worker.name, worker.memory_limit) == ("running", 7, 10**9)
                assert [(it.address, it.name, it.resources) for it in s.workers.values()] == [
                    (worker.address, "7", {"GPU": 1})
                ]
                assert await client.submit(lambda: (os.getpid(), id(get_worker()))) == (os.getpid(), id(worker))
                assert (worker.plugins, worker.marked_in) == ({"marker": plugin}, os.getpid())
                assert await client.submit(nested) == 3
                folder = worker.local_directory
            await until(lambda: not s.workers)
        assert (worker.status, s.status, os.path.exists(folder)) == ("closed", "closed", False)

    asyncio.run(main())


@pytest.mark.full_program
def test_a_nanny_runs_processes_and_restarts_when_it_is_killed() -> None:
    def report() -> tuple[Any, ...]:
        import dask.config

        return os.environ["STAGE"], dask.config.get("site.queue"), get_worker().marked_in == os.getpid()

    async def main() -> None:
        options: dict[str, Any] = {"env": {"STAGE": 1}, "config": {"site": {"queue": "long"}}, "plugins": [Marker()]}
        async with Scheduler(**HERE) as s, Nanny(s.address, nthreads=1, **options) as nanny:
            first = nanny.worker_address
            assert nanny.pid is not None
            os.kill(nanny.pid, signal.SIGKILL)
            await until(lambda: nanny.worker_address != first)
            async with Client(s.address, asynchronous=True) as client:
                assert await client.submit(report) == ("1", "long", True)

    asyncio.run(main())


def test_shutdown_finishes_the_scheduler_and_its_workers(tmp_path: Path) -> None:
    async def main() -> None:
        file = tmp_path / "scheduler.json"
        joining = asyncio.ensure_future(Worker(scheduler_file=file, nthreads=1))
        async with Scheduler(scheduler_file=file, **HERE) as s, await joining as worker:
            assert json.loads(file.read_text())["address"] == s.address
            await (await Client(scheduler_file=file, asynchronous=True)).shutdown()
            await asyncio.gather(s.finished(), worker.finished())
            assert (s.status, worker.status, file.exists()) == ("closed", "closed", False)

    asyncio.run(main())


def test_a_graceful_close_hands_results_over_and_plugins_see_it() -> None:
    class Arrivals(SchedulerPlugin):
        def __init__(self) -> None:
            self.added: list[str] = []

        def add_worker(self, scheduler: Any, worker: str) -> None:
            self.added.append(worker)

    async def main() -> None:
        plugin = Arrivals()
        async with Scheduler(plugins=[plugin], **HERE) as s, Client(s.address, asynchronous=True) as client:
            first = await Worker(s.address, nthreads=1)
            token = client.submit(os.urandom, 100_000)
            value = await token
            async with Worker(s.address, nthreads=1) as second:
                await until(lambda: set(plugin.added) == {first.address, second.address})
                await first.close_gracefully()
                assert await client.submit(bytes, token) == value
                async with Nanny(s.address, nthreads=1, lifetime="10 ms") as brief:
                    await brief.finished()

    asyncio.run(main())


def test_bad_arguments_are_refused_and_unused_ones_warn(tmp_path: Path) -> None:
    with pytest.raises(TypeError, match="Worker has no option threads"):
        Worker("127.0.0.1:1", threads=1)
    with pytest.raises(ValueError, match="pass its address"):
        Nanny()
    with pytest.warns(UserWarning, match="The argument data has no effect"):
        Worker("127.0.0.1:1", data={"x": 1}, protocol="tcp://", silence_logs=True)
    (tmp_path / "secret").write_text("0" * 64)
    (tmp_path / "secret").chmod(0o600)

    async def main() -> None:
        async with Scheduler(**HERE) as s:
            with pytest.raises(ClusterLost, match="secret"):
                await Worker(s.address, secret_file=tmp_path / "secret")
        with pytest.raises(TimeoutError, match="has not joined a scheduler"):
            await (worker := Worker(scheduler_file=tmp_path / "missing.json", death_timeout="10 ms"))
        assert worker.status == "failed"

    asyncio.run(main())


def test_nodes_end_with_a_program_that_is_killed() -> None:
    program = """
import asyncio, os, starling
async def main():
    async with starling.Scheduler(host="127.0.0.1") as s, starling.Nanny(s.address), starling.Worker(s.address):
        print("started", flush=True)
        os.kill(os.getpid(), 9)
asyncio.run(main())
"""
    # The nodes inherit the pipe, so the output ends only with the last of them.
    run = subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[2], stdout=-1, timeout=120)
    assert (run.returncode, run.stdout) == (-9, b"started\n")


def test_a_local_cluster_has_a_scheduler(client: Client) -> None:
    assert isinstance(client.cluster, LocalCluster)
    scheduler = client.cluster.scheduler
    assert (scheduler.address, scheduler.total_nthreads) == (client.cluster.scheduler_address, 2)
    assert set(scheduler.workers) == {worker.worker_address for worker in client.cluster.workers.values()}
