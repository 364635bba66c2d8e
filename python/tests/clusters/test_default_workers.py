"""The workers of a default local cluster, which share the cores and one memory limit."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import numpy as np
import pytest
from waiting import is_running, until

from starling import Client, LocalCluster, _os, get_client, local_cluster, wait
from starling._clusters.deploy.companion import Companion

pytestmark = pytest.mark.full_program

MIB = 1 << 20
LIMIT = 750 * MIB


class SmallMachine(LocalCluster):
    """A default cluster, as on a machine with 3 cores and `LIMIT` bytes of memory."""

    def _start_companion(self, arguments: list[str], timeout: float | None) -> Companion:
        for option in ("--workers", "--threads"):
            self._arguments[self._arguments.index(option) + 1] = "3"
        self._first_workers = 3
        return super()._start_companion([*arguments, "--memory-limit", str(LIMIT)], timeout)


@pytest.fixture(scope="module")
def shared_client() -> Iterator[Client]:
    with SmallMachine(dashboard_address=None) as cluster, Client(cluster, set_as_default=False) as client:
        yield client


@pytest.fixture
def client(shared_client: Client) -> Client:
    until(lambda: stored_bytes(shared_client) < MIB)
    return shared_client


def stored_bytes(client: Client) -> int:
    return sum(worker["metrics"]["managed_bytes"] for worker in client.scheduler_info()["workers"].values())


def spilled_bytes(client: Client) -> int:
    return sum(worker["metrics"]["spilled_bytes"]["disk"] for worker in client.scheduler_info()["workers"].values())


def test_the_number_of_workers_is_dasks_up_to_8() -> None:
    expected = {1: 1, 2: 2, 4: 4, 6: 3, 7: 7, 8: 4, 11: 8, 16: 4, 64: 8, 256: 8}
    assert {cores: local_cluster._default_workers(cores) for cores in expected} == expected


def test_the_default_workers_add_up_to_a_single_one() -> None:
    with Client(n_workers=1, dashboard_address=None) as client:
        (single,) = client.scheduler_info()["workers"].values()
    with Client(dashboard_address=None) as client:
        workers = client.scheduler_info(n_workers=-1)["workers"].values()
    assert len(workers) == local_cluster._default_workers(_os.cpu_count())
    assert sum(worker["nthreads"] for worker in workers) == max(single["nthreads"], len(workers))
    assert sum(worker["memory_limit"] for worker in workers) == pytest.approx(single["memory_limit"])
    assert not any(worker["resources"] for worker in workers)


@pytest.mark.parametrize(
    "options",
    [
        {"threads_per_worker": 1},
        {"memory_limit": "1 GB"},
        {"resources": {"licence": 1}},
        {"config": {"distributed.worker.resources": {"licence": 1}}},
        {"devices": [0]},
        {"processes": False},
    ],
    ids=lambda options: next(iter(options)),
)
def test_options_that_describe_a_worker_give_one(options: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_os, "cpu_count", lambda: 4)
    with LocalCluster(dashboard_address=None, **options) as cluster:
        assert len(cluster.workers) == 1


def test_resources_from_the_settings_give_one_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_os, "cpu_count", lambda: 4)
    with dask.config.set({"distributed.worker.resources.GPU": 1}), LocalCluster(dashboard_address=None) as cluster:
        assert len(cluster.workers) == 1


def occupy(nbytes: int, seconds: float) -> int:
    data = b"x" * nbytes
    time.sleep(seconds)
    return len(data)


def test_a_task_may_use_more_than_its_workers_share(client: Client) -> None:
    assert {worker["memory_limit"] for worker in client.scheduler_info()["workers"].values()} == {LIMIT // 3}
    assert client.submit(occupy, 450 * MIB, 0.5).result() == 450 * MIB


def test_a_task_above_the_whole_limit_is_killed(client: Client) -> None:
    with pytest.raises(Exception, match="memory limit of 750 MiB"):
        client.submit(occupy, LIMIT, 600).result()


def test_tasks_of_two_workers_that_exceed_the_limit_together_run_in_turn(client: Client, tmp_path: Path) -> None:
    def occupy_until_one_is_killed() -> None:
        with (tmp_path / "pids").open("a") as file:
            print(os.getpid(), file=file)
        _data = b"x" * (400 * MIB)
        until(lambda: not all(is_running(int(pid)) for pid in (tmp_path / "pids").read_text().split()))

    addresses = list(client.nthreads())[:2]
    client.gather([client.submit(occupy_until_one_is_killed, workers=address, pure=False) for address in addresses])
    assert len((tmp_path / "pids").read_text().split()) == 3


def test_the_results_of_all_workers_spill_together(client: Client) -> None:
    # Each worker has a quarter of the limit, and the target is 60% of it.
    futures = [
        client.submit(np.full, 47 * MIB, number, "u1", workers=address)
        for number, address in enumerate([*client.nthreads()] * 4)
    ]
    wait(futures)
    until(lambda: spilled_bytes(client) >= 12 * 47 * MIB - 0.6 * LIMIT)
    assert client.gather(client.map(np.max, futures)) == list(range(12))


@pytest.mark.linux_only
def test_an_array_that_all_workers_use_counts_once(client: Client) -> None:
    array = client.scatter(np.ones(200 * MIB, "u1"))
    maxima = [client.submit(np.max, array, workers=address, pure=False) for address in client.nthreads()]
    assert client.gather(maxima) == [1, 1, 1]
    until(lambda: stored_bytes(client) >= 600 * MIB)
    assert spilled_bytes(client) == 0


def test_a_result_that_cannot_be_pickled_is_used(client: Client) -> None:
    locks = client.map(lambda _: threading.Lock(), range(6))
    assert client.gather(client.map(lambda lock: lock.acquire(), locks)) == [True] * 6


def timed(_: int) -> tuple[float, float, str | None]:
    start = time.monotonic()
    time.sleep(0.05)
    return start, time.monotonic(), os.getenv("OMP_NUM_THREADS")


def test_a_task_may_take_the_cores_of_all_workers(client: Client) -> None:
    cores = [3, 2, 1, 3, 2, 1, 2, 1]
    runs = client.gather([client.submit(timed, number, cores=count) for number, count in enumerate(cores)])
    assert [threads for *_, threads in runs] == [str(count) for count in cores]
    for moment, *_ in runs:
        assert sum(count for count, (start, end, _) in zip(cores, runs, strict=True) if start <= moment < end) <= 3


def test_a_task_with_all_cores_releases_them_while_it_waits(client: Client) -> None:
    def parent() -> Any:
        return get_client().submit(os.getenv, "OMP_NUM_THREADS", cores=3).result()

    assert client.submit(parent, cores=3).result() == "3"


def test_the_results_of_a_retired_worker_remain_and_a_new_worker_shares_the_limit(client: Client) -> None:
    assert isinstance(client.cluster, LocalCluster)
    futures = [
        client.submit(np.ones, MIB, "u1", workers=it, allow_other_workers=True, pure=False) for it in client.nthreads()
    ]
    wait(futures)
    for count in (1, 2):
        client.cluster.scale(count)
        until(lambda count=count: len(client.nthreads()) == count)
    assert client.gather(client.map(np.sum, futures)) == [MIB] * 3
    for address in client.nthreads():
        assert client.submit(occupy, 300 * MIB, 0.2, workers=address, pure=False).result() == 300 * MIB
