"""Dumps, benchmarks, and what a client learns about a scheduler."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path

import pytest
import yaml

from starling import Client, Scheduler, Worker, wait
from starling._client import hardware

pytestmark = pytest.mark.own_cluster


def test_a_dump_has_the_tasks_workers_and_events(client: Client, tmp_path: Path) -> None:
    done, failed = client.submit(abs, -1, key=("done", 0)), client.submit(divmod, 1, 0, key="failed")
    waiting = client.submit(abs, -1, key="waiting", resources={"missing": 1})
    wait([done, failed])
    client.log_event("stages", {1: (2**70, b"x")})
    client.dump_cluster_state(tmp_path / "state", format="yaml", exclude=["call_stack"])
    state = yaml.safe_load((tmp_path / "state.yaml").read_text())
    tasks = state["scheduler"]["tasks"]
    states = {key: task["state"] for key, task in tasks.items()}
    assert states == {"('done', 0)": "memory", "failed": "erred", waiting.key: "waiting"}
    assert "ZeroDivisionError" in tasks["failed"]["exception_text"]
    assert tasks["('done', 0)"]["who_has"][0] in state["workers"]
    assert state["workers"].keys() == state["versions"]["workers"].keys() == client.nthreads().keys()
    assert all("log" in worker and "call_stack" not in worker for worker in state["workers"].values())
    assert state["scheduler"]["events"]["stages"][0][1] == {"1": [str(2**70), b"x"]}


def test_a_url_is_written_by_the_schedulers_process(client: Client, tmp_path: Path) -> None:
    client.run_on_scheduler(os.chdir, tmp_path)
    assert client.run_on_scheduler(lambda dask_scheduler: os.path.isdir(dask_scheduler.local_directory))
    client.dump_cluster_state("file://remote.yaml", format="yaml")
    assert yaml.safe_load((tmp_path / "remote.yaml").read_text())["scheduler"]["n_workers"] == 2


@pytest.mark.full_program
def test_the_hardware_is_measured(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hardware, "_SECONDS", 0.01)
    monkeypatch.setattr(hardware, "_SIZES", dict.fromkeys(hardware._SIZES, ("1 kiB", "100 kiB")))
    rates = client.benchmark_hardware()
    assert {name: list(by_size) for name, by_size in rates.items()} == {
        name: ["1 kiB", "100 kiB"] for name in ("disk", "memory", "network")
    }
    assert all(rate > 0 for by_size in rates.values() for rate in by_size.values())


def test_a_client_that_joins_learns_when_the_scheduler_started(client: Client) -> None:
    with Client(client.scheduler.address, set_as_default=False) as other:
        assert other.scheduler_info()["started"] == client.scheduler_info()["started"] < time.time()


@pytest.mark.full_program
def test_a_scheduler_of_this_program_runs_functions_and_gets_uploads(tmp_path: Path) -> None:
    async def main() -> Path:
        async with Scheduler(host="127.0.0.1") as scheduler, Client(scheduler.address, asynchronous=True) as client:
            assert await client.run_on_scheduler(os.getpid) == os.getpid()
            async with Worker(scheduler.address) as worker:
                await client.upload_file(tmp_path / "notes.txt")
                worker.stop()
                assert worker.status == "closed"
            assert Path(scheduler.local_directory, "notes.txt").read_text() == "text"
            return Path(scheduler.local_directory)

    (tmp_path / "notes.txt").write_text("text")
    assert not asyncio.run(main()).exists()
