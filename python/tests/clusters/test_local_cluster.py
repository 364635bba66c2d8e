"""A cluster on this machine: its options, its workers, and their memory."""

from __future__ import annotations

import mmap
import os
import resource
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from waiting import until

import starling
from starling import Client, LocalCluster, get_worker, wait

pytestmark = [pytest.mark.own_cluster, pytest.mark.slow]


@pytest.mark.base
def test_a_cluster_has_its_options_and_survives_a_client() -> None:
    with LocalCluster(1, 3, "200 MB", {"gpu": 2}, env={"COLOUR": "red"}, dashboard_address=None) as cluster:
        cluster.get_client().close()
        with Client(cluster) as client:
            (worker,) = client.scheduler_info()["workers"].values()
            colour = client.submit(os.getenv, "COLOUR", resources={"gpu": 1}).result()
    assert (worker["nthreads"], worker["memory_limit"], worker["resources"]) == (3, 200_000_000, {"gpu": 2})
    assert colour == "red"


def test_a_cluster_logs_nothing_about_its_nodes(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("STARLING_LOG", raising=False)
    with Client(n_workers=1, threads_per_worker=1) as client:
        client.submit(abs, 1).result()
    assert "worker-0" not in capfd.readouterr().err


def has_huge_pages(pid: int) -> bool:
    """True if the process asks for huge pages somewhere."""
    lines = Path(f"/proc/{pid}/smaps").read_text().splitlines()
    return any("hg" in line.split() for line in lines if line.startswith("VmFlags:"))


@pytest.mark.skipif(not os.path.isdir("/sys/kernel/mm/transparent_hugepage"), reason="huge-pages: the system has none")
@pytest.mark.linux_only
@pytest.mark.full_program
def test_a_cluster_gets_huge_pages_once_it_has_much_data() -> None:
    with Client(n_workers=1, threads_per_worker=1) as client:
        pid = client.submit(os.getppid).result()
        assert not has_huge_pages(pid)
        # Larger values would be in shared memory.
        kept = client.map(bytes, [200_000] * 300, pure=False)
        wait(kept)
        until(lambda: has_huge_pages(pid))


def test_an_unknown_option_is_reported() -> None:
    with pytest.raises(TypeError, match="no option n_wrokers"):
        Client(n_wrokers=2)


def test_each_worker_has_a_directory_until_the_cluster_ends(tmp_path: Path) -> None:
    with Client(n_workers=2, threads_per_worker=1, local_directory=tmp_path) as client:
        folders = {Path(folder) for folder in client.run(lambda: get_worker().local_directory).values()}
        assert [folder.is_dir() and tmp_path in folder.parents for folder in folders] == [True, True]
    assert not any(folder.exists() for folder in folders)


def test_the_threads_are_counted(client: Client) -> None:
    assert list(client.ncores().values()) == [1, 1]


def test_workers_are_waited_for(client: Client) -> None:
    client.wait_for_workers(2)
    with pytest.raises(TimeoutError):
        client.wait_for_workers(3, timeout=0.01)


def test_an_empty_list_retires_nobody(client: Client) -> None:
    client.retire_workers([])
    assert len(client.nthreads()) == 2


def test_a_result_is_where_it_was_computed(client: Client) -> None:
    address = max(client.nthreads())
    future = client.submit(bytes, 100_000, workers=address)
    wait(future)
    assert client.who_has([future])[future.key] == client.who_has()[future.key] == (address,)


def test_a_broadcast_value_is_on_every_worker(client: Client) -> None:
    future = client.scatter(bytes(100_001), broadcast=True)
    assert sorted(client.who_has(future)[future.key]) == sorted(client.nthreads())


def test_a_replicated_result_is_on_every_worker(client: Client) -> None:
    future = client.submit(bytes, 100_002)
    client.replicate(future)
    assert sorted(client.who_has(future)[future.key]) == sorted(client.nthreads())


def test_results_are_rebalanced(client: Client) -> None:
    futures = client.scatter([bytes(1_000_000 + number) for number in range(4)], workers=min(client.nthreads()))
    client.rebalance()
    assert {address for held in client.who_has(futures).values() for address in held} == set(client.nthreads())


def test_the_task_of_the_higher_priority_runs_first(tmp_path: Path) -> None:
    def after(_: Any) -> float:
        return time.monotonic()

    with Client(n_workers=1, threads_per_worker=1) as client:
        gate = client.submit(until, (tmp_path / "go").exists)
        low, high = (client.submit(after, gate, priority=priority, pure=False) for priority in (0, 5))
        # The scheduler answers this after it has both tasks.
        client.who_has(client.scatter(0))
        (tmp_path / "go").touch()
        assert high.result() < low.result()


def test_a_killed_companion_has_a_helpful_error() -> None:
    with Client(n_workers=1, threads_per_worker=1) as client:
        future = client.submit(time.sleep, 600)
        assert client.cluster is not None
        client.cluster._companion._process.kill()
        for lost in (future, client.submit(abs, 1)):
            with pytest.raises(starling.ClusterLost, match="create a new Client"):
                lost.result(timeout=60)


def test_a_result_above_the_memory_limit_is_used() -> None:
    with Client(n_workers=1, threads_per_worker=1, memory_limit="8MiB") as client:
        large = client.submit(np.ones, 4 << 20)
        assert (client.submit(np.sum, large).result(), len(large.result())) == (4 << 20, 4 << 20)


def test_a_task_that_gets_no_memory_has_a_helpful_error(client: Client) -> None:
    with pytest.raises(MemoryError, match=r"Unable to allocate.*smaller parts"):
        client.submit(np.ones, 1 << 55).result()


def map_file(path: Path) -> Any:
    # If the result were copied all the same, that would fail before it has filled the machine.
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 26, 1 << 26))
    with path.open("rb") as file:
        return np.frombuffer(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ), "u1")


def test_a_result_larger_than_memory_has_a_helpful_error(tmp_path: Path) -> None:
    with (tmp_path / "holes").open("wb") as file:
        file.truncate(1 << 43)
    with Client(n_workers=1, threads_per_worker=1) as client:
        with pytest.raises(MemoryError, match=r"8,388,608 MiB cannot be sent.*smaller parts"):
            client.submit(map_file, tmp_path / "holes").result()
        assert client.submit(abs, -1).result() == 1
    (tmp_path / "holes").unlink()


@pytest.mark.linux_only
def test_a_task_is_killed_before_its_node_if_memory_runs_out(client: Client) -> None:
    assert client.submit(Path("/proc/self/oom_score_adj").read_text).result() == "1000\n"
