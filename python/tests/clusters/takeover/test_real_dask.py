"""Takeovers of real clusters of `distributed`. `deploy/check/takeover dask` runs this."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import time
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask.array as da
import distributed
import psutil
import pytest
from dask_hosts import (
    OUR_ROLES,
    DaskHosts,
    check_dashboard,
    dask_state,
    slowly_until,
    unique_results,
    with_role,
    worker_names,
)
from nodes import Nodes
from waiting import TIMEOUT_SECONDS

import starling
from starling import Client


@pytest.fixture(scope="class")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaskHosts]:
    with contextlib.closing(DaskHosts(tmp_path_factory.mktemp("hosts"))) as hosts:
        # At this level, Dask logs the messages that it gets.
        hosts.start_scheduler(DASK_LOGGING__DISTRIBUTED="debug")
        options = ["--nthreads=2", "--memory-limit=2GB", "--resources=GPU=1,disk=0.5"]
        hosts.start_worker("first", *options, CUDA_VISIBLE_DEVICES="3")
        yield hosts


@pytest.fixture(scope="class")
def dask_client(hosts: DaskHosts) -> Iterator[Any]:
    with hosts.dask_client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        client.state_before = dask_state(client)
        yield client


@pytest.fixture(scope="class")
def client(dask_client: Any) -> Iterator[Client]:
    with Client(dask_client, timeout=TIMEOUT_SECONDS) as client:
        yield client


class TestBareHosts:
    """One takeover from its start to its end, on hosts without Starling. The tests build on each other."""

    def test_the_hosts_are_as_closed_as_a_platform(self, dask_client: Any) -> None:
        with pytest.raises(TimeoutError):
            socket.create_connection(("192.0.2.2", 8787), 0.5)
        assert not any(dask_client.run(os.listdir, starling.__path__[0]).values())
        assert not any(dask_client.run(os.path.isfile, os.environ["STARLING_PROGRAM"]).values())

    def test_collections_run_on_starling(self, client: Client, dask_client: Any) -> None:
        assert da.ones(1000, chunks=100).sum().compute() == 1000
        assert dask_client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.n_tasks) == 0

    def test_a_node_has_the_size_and_devices_of_its_worker(self, client: Client, dask_client: Any) -> None:
        (worker,) = client.scheduler_info()["workers"].values()
        assert (worker["name"], worker["nthreads"], worker["resources"]) == ("first", 2, {"GPU": 1, "disk": 0.5})
        seen = client.submit(lambda: (sys.executable, os.environ["CUDA_VISIBLE_DEVICES"]), resources={"GPU": 1})
        assert seen.result() == (sys.executable, "3")
        (dask_memory,) = dask_client.run(lambda: psutil.Process().memory_info().rss).values()
        assert 1e9 < worker["memory_limit"] < 2e9 - dask_memory

    def test_dask_counts_the_nodes_memory_while_it_has_work(self, client: Client, dask_client: Any) -> None:
        def others(dask_worker: Any) -> int:
            return dask_worker.monitor.get_process_memory() - psutil.Process().memory_info().rss

        held = client.submit(lambda: b"x" * 200_000_000)
        starling.wait(held)
        assert max(dask_client.run(others).values()) < 50e6
        (work := dask_client.submit(abs, 1)).result()
        slowly_until(lambda: max(dask_client.run(others).values()) > 150e6)
        del work

    def test_values_larger_than_the_tunnels_window_pass_both_ways(self, client: Client) -> None:
        value = os.urandom(20_000_000)
        assert client.submit(lambda it: it[::-1], client.scatter(value)).result() == value[::-1]

    def test_the_dashboard_is_reached_through_dasks_connection(self, client: Client) -> None:
        assert client.dashboard_link.startswith("http://127.0.0.1:")
        check_dashboard(client.dashboard_link)

    def test_the_secret_is_in_no_command_line_log_or_task(self, client: Client, hosts: DaskHosts) -> None:
        (file,) = (hosts.folder / "scheduler").rglob("secret")
        secret = file.read_text()
        assert len(secret) == 64
        assert "Message from" in hosts.logs()
        assert secret not in hosts.logs()
        assert secret not in str([it.info for it in psutil.process_iter(["cmdline"])])
        assert secret not in client.submit(lambda: str(os.environ)).result()
        assert not file.stat().st_mode & 0o077

    def test_a_later_worker_joins_even_behind_a_firewall(self, client: Client, hosts: DaskHosts) -> None:
        hosts.start_worker("second", "--no-nanny", is_firewalled=True)
        client.wait_for_workers(2, TIMEOUT_SECONDS)
        assert client.submit(socket.gethostname, workers=["second"]).result() == "second"
        assert "through Dask's connection" in hosts.logs()
        # The log also has the source of the agent.
        assert hosts.logs().count("DEBUG - A client uploads") == 2, "the program and the package are each sent once"

    def test_results_move_between_workers_whose_ports_are_fixed(self, client: Client) -> None:
        there = client.submit(bytes, 2_000_000, workers=["first"])
        back = client.submit(lambda data: data * 2, there, workers=["second"])
        assert client.submit(len, back, workers=["first"]).result(TIMEOUT_SECONDS) == 4_000_000

    def test_a_second_client_shares_the_takeover(self, client: Client, hosts: DaskHosts) -> None:
        client.publish_dataset(answer=client.submit(abs, -42))
        with pytest.warns(match="published datasets"), Client(client.cluster, set_as_default=False) as second:
            assert second.get_dataset("answer").result() == 42
        assert client.submit(abs, -1).result() == 1
        client.unpublish_dataset("answer")

    @pytest.mark.parametrize(("host", "role"), [("scheduler", "head"), ("first", "node"), ("", "bridge")])
    def test_a_killed_process_is_replaced(self, client: Client, hosts: DaskHosts, host: str, role: str) -> None:
        job = client.map(lambda it: time.sleep(0.2) or it, range(8), pure=False, workers=["first"])
        starling.wait(job[0])
        (process,) = with_role(hosts.processes(host) if host else psutil.Process().children(), role)
        process.kill()
        assert client.submit(sum, job).result(TIMEOUT_SECONDS) == 28
        slowly_until(lambda: worker_names(client) == ["first", "second"])

    def test_the_platform_sees_the_load(self, client: Client, dask_client: Any) -> None:
        def ask(method: str, **options: Any) -> Any:
            return dask_client.sync(getattr(dask_client.scheduler, method), **options)

        gate = starling.Event("gate")
        busy = client.submit(gate.wait, pure=False, workers=["second"])
        slowly_until(lambda: client.processing()[next(iter(client.nthreads(["second"])))])
        slowly_until(lambda: list(ask("workers_to_close", n=1, attribute="name")) == ["first"])
        assert "second" not in ask("workers_to_close", attribute="name")
        backlog = client.map(time.sleep, [1000] * 100, pure=False)
        slowly_until(lambda: ask("adaptive_target") > 2)
        since = ask("check_idle")
        slowly_until(lambda: ask("check_idle") not in (None, since))
        client.cancel(backlog)
        gate.set()
        del busy, backlog
        slowly_until(lambda: ask("adaptive_target") == 0)
        slowly_until(lambda: time.time() - (ask("check_idle") or time.time()) > 1)

    def test_retired_workers_hand_over_and_the_last_holder_stays(self, client: Client, dask_client: Any) -> None:
        futures, values = unique_results(client, "second")
        assert len(dask_client.retire_workers(names=["second"])) == 1
        assert worker_names(client) == worker_names(dask_client) == ["first"]
        assert dask_client.retire_workers(names=["first"]) == {}
        assert client.gather(client.map(lambda it: it, futures)) == values

    def test_after_the_last_client_the_cluster_is_as_it_was(
        self, client: Client, dask_client: Any, hosts: DaskHosts
    ) -> None:
        assert hosts.traces()
        slowly_until(lambda: not hosts.processes("second"))
        client.close()
        assert hosts.traces() == []
        assert dask_state(dask_client) == dask_client.state_before
        assert dask_client.submit(abs, -1).result() == 1
        assert "Traceback" not in hosts.logs()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Any]:
    """A cluster in this process, whose workers have Starling installed."""
    with distributed.LocalCluster(n_workers=0, threads_per_worker=1, dashboard_address="127.0.0.1:0") as cluster:
        yield cluster


def test_a_cluster_adapts_from_no_worker_and_back(cluster: Any) -> None:
    adaptive = cluster.adapt(minimum=0, maximum=1, interval="100ms")
    with Client(cluster) as client:
        assert client.cluster == cluster
        assert client.dashboard_link.startswith(cluster.dashboard_link.replace("/status", "/starling/#token="))
        check_dashboard(client.dashboard_link)
        result = client.submit(lambda: (starling.__file__, os.urandom(8)))
        file, value = result.result(TIMEOUT_SECONDS)
        assert file == starling.__file__, "the installed package is used"
        time.sleep(1.5)
        assert client.submit(lambda it: it[1], result).result() == value
        del result
        slowly_until(lambda: not cluster.workers)
    adaptive.stop()
    assert with_role(list(psutil.process_iter()), "keeper", "bridge", "node") == []


def test_a_killed_client_leaves_nothing(cluster: Any) -> None:
    code = """if True:
        import os, sys, types, starling
        client = starling.Client(types.SimpleNamespace(scheduler_address=sys.argv[1]))
        print(client.dashboard_link, flush=True)
        os.kill(os.getpid(), 9)
    """
    result = subprocess.run([sys.executable, "-c", code, cluster.scheduler_address], stdout=subprocess.PIPE)
    assert b"#token=" in result.stdout
    slowly_until(lambda: "starling" not in cluster.scheduler.handlers)
    slowly_until(lambda: not with_role(list(psutil.process_iter()), "bridge", *OUR_ROLES[:-1]))
    assert list(Path(cluster.scheduler.local_directory).parent.glob("starling-*")) == []


def test_another_architecture_without_starling_gets_advice(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    # The scheduler runs in this process, and the bridge in another.
    monkeypatch.setattr("platform.machine", lambda: "riscv64")
    monkeypatch.setattr(starling, "__version__", "99.0")
    with pytest.raises(starling.StarlingError, match=r"runs on Linux riscv64: install Starling 99\.0 .* which has 0\."):
        Client(cluster)
    assert "starling" not in cluster.scheduler.handlers


def test_a_scheduler_that_runs_no_functions_is_named(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster.scheduler, "blocked_handlers", ["run_function"])
    with pytest.raises(starling.StarlingError, match="must allow `run_on_scheduler`"):
        Client(cluster)


@pytest.mark.filterwarnings("ignore:Couldn.t detect a suitable IP address")
def test_bad_arguments_start_nothing(cluster: Any) -> None:
    with pytest.raises(TypeError, match=r"n_workers: the cluster at tcp://.* is already running"):
        Client(cluster, n_workers=2)
    with pytest.raises(starling.ClusterLost):
        Client(cluster.scheduler_address, insecure=True, timeout=5)
    threads = distributed.LocalCluster(n_workers=0, processes=False, dashboard_address="127.0.0.1:0")
    with threads, pytest.raises(ValueError, match="has no port"):
        Client(threads)
    with pytest.raises(RuntimeError, match="LocalCluster is closed"):
        Client(threads)


def test_an_object_with_starlings_address_is_joined_as_before(tmp_path: Path) -> None:
    nodes = Nodes(os.environ["STARLING_PROGRAM"], tmp_path)
    try:
        nodes.start_scheduler()
        address = f"tcp://127.0.0.1:{nodes.address.rpartition('/')[2]}"
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("STARLING_SECRET", nodes.secret.read_text())
            with Client(types.SimpleNamespace(scheduler_address=address)) as client:
                assert (client.cluster, client.scheduler_info()["address"]) == (None, address)
    finally:
        nodes.kill("scheduler")
