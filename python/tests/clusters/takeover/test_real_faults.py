"""Takeovers under long outages and random kills. `deploy/check/takeover faults` runs this."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import dask.array as da
import distributed
import psutil
import pytest
from dask_hosts import ADDRESS, DaskHosts, ip, slowly_until, unique_results, with_role, worker_names
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client
from starling._clusters.takeover import connection
from starling.errors import StallWarning

WORKERS = ["first", "second"]
ROUNDS = int(os.environ.get("TAKEOVER_ROUNDS", "12"))


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[DaskHosts]:
    with contextlib.closing(DaskHosts(tmp_path, has_starling=True)) as hosts:
        start_cluster(hosts)
        with hosts.dask_client() as dask_client:
            dask_client.wait_for_workers(2, TIMEOUT_SECONDS)
        yield hosts


def start_job(client: Client, size: int = 30) -> tuple[starling.Future, int]:
    """A job with a scattered value and several layers, and its result."""
    offset = client.scatter(random.random(), hash=False)
    first = client.map(lambda it, _: time.sleep(0.2) or it, range(size), _=offset, pure=False)
    return client.submit(sum, [client.submit(sum, first[at : at + 5]) for at in range(0, size, 5)]), sum(range(size))


def other_client(hosts: DaskHosts, code: str) -> subprocess.Popen[bytes]:
    prelude = f"""if True:
        import distributed, starling, time, types
        from starling._clusters.takeover import connection
        connection.LEASE_SECONDS = 10
        pem = {str(hosts.folder / "tls.pem")!r}
        security = distributed.Security(tls_ca_file=pem, tls_client_cert=pem, tls_client_key=pem)
        client = starling.Client(types.SimpleNamespace(scheduler_address={ADDRESS!r}, security=security))
        print(flush=True)
    """
    return subprocess.Popen([sys.executable, "-c", f"{prelude.rstrip()}\n{code}"], stdout=subprocess.PIPE)


def kill_with_children(process: subprocess.Popen[bytes]) -> None:
    for each in [psutil.Process(process.pid), *psutil.Process(process.pid).children()]:
        each.kill()
    process.communicate()


def start_cluster(hosts: DaskHosts) -> None:
    hosts.start_scheduler()
    for name in WORKERS:
        hosts.start_worker(name)


def stop_cluster(hosts: DaskHosts, number: int = signal.SIGKILL) -> None:
    for host in hosts.hosts:
        hosts.kill(host, "dask", number=number)
    slowly_until(lambda: not any(with_role(hosts.processes(host), "dask") for host in hosts.hosts))


def test_a_job_survives_a_long_outage_and_a_failed_restart(hosts: DaskHosts) -> None:
    with Client(hosts) as client:
        job, expected = start_job(client, 100)
        # As systemd and batch systems do, this signals Starling's processes too.
        hosts.kill("scheduler", number=signal.SIGTERM)
        with pytest.warns(StallWarning, match="jobs continue if it returns"):
            time.sleep(90)
        stop_cluster(hosts)
        start_cluster(hosts)
        until(lambda: hosts.kill("scheduler", "head"))
        assert job.result(2 * TIMEOUT_SECONDS) == expected
    slowly_until(lambda: not hosts.traces())


def test_a_job_waits_for_the_end_of_a_takeover_with_another_secret(hosts: DaskHosts) -> None:
    with Client(hosts) as client:
        job, expected = start_job(client, 100)
        (bridge,) = with_role(psutil.Process().children(), "bridge")
        bridge.suspend()
        stop_cluster(hosts)
        start_cluster(hosts)
        with Client(hosts, set_as_default=False):
            bridge.resume()
            with pytest.warns(StallWarning, match="has started Starling again"):
                time.sleep(40)
        assert job.result(2 * TIMEOUT_SECONDS) == expected
    slowly_until(lambda: not hosts.traces())


def test_a_client_gives_up_on_a_cluster_that_stays_away(hosts: DaskHosts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "OUTAGE_SECONDS", 3)
    with Client(hosts) as client:
        job = client.submit(time.sleep, 1000)
        stop_cluster(hosts)
        with pytest.raises(starling.StarlingError, match="has not returned in 3 s"):
            job.result(TIMEOUT_SECONDS)
        slowly_until(lambda: not with_role(psutil.Process().children(), "bridge"))


def test_a_client_does_not_wait_for_a_cluster_that_was_closed() -> None:
    cluster = distributed.LocalCluster(n_workers=0, dashboard_address="127.0.0.1:0")
    with Client(cluster) as client:
        job = client.submit(abs, -1)
        cluster.close()
        with pytest.raises(starling.StarlingError, match="the Dask cluster was closed"):
            job.result(TIMEOUT_SECONDS)
    slowly_until(lambda: not with_role(list(psutil.process_iter()), "keeper", "bridge"))


def test_both_workers_stay_within_the_memory_limit(hosts: DaskHosts) -> None:
    limit, peak = 1_000_000_000, 0
    hosts.start_worker("small", "--nthreads=2", f"--memory-limit={limit}")
    with hosts.dask_client() as dask_client:
        # Dask's worker holds results that it would not spill by itself.
        held = dask_client.map(os.urandom, [20_000_000] * 15, pure=False, workers=["small"])
        slowly_until(lambda: all(future.done() for future in held))
        with Client(dask_client) as client:
            array = client.persist(da.random.default_rng(0).random(200_000_000, chunks=4_000_000), workers=["small"])
            total = client.compute(abs(array - array.mean()).mean(), workers=["small"])
            while not total.done():
                peak = max(peak, hosts.memory("small"))
                time.sleep(0.02)
            assert total.result() == pytest.approx(0.25, abs=0.001)
        assert all(future.status == "finished" for future in held)
    print("peak bytes", peak)
    assert limit / 2 < peak < limit


def test_a_job_survives_a_frozen_scheduler_and_a_cut_network(hosts: DaskHosts) -> None:
    with Client(hosts) as client:
        job, expected = start_job(client, 100)
        hosts.kill("scheduler", "dask", number=signal.SIGSTOP)
        time.sleep(20)
        hosts.kill("scheduler", "dask", number=signal.SIGCONT)
        assert job.result(TIMEOUT_SECONDS) == expected
        job, expected = start_job(client, 100)
        ip("rule add priority 5 to 192.0.2.1 blackhole", host="scheduler")
        time.sleep(35)
        ip("rule delete priority 5", host="scheduler")
        assert job.result(TIMEOUT_SECONDS) == expected
    assert hosts.traces() == []


def test_a_node_hands_over_after_its_dask_worker_was_killed(hosts: DaskHosts) -> None:
    with Client(hosts) as client:
        futures, values = unique_results(client, "first")
        hosts.kill("first", "dask")
        slowly_until(lambda: not hosts.processes("first"))
        assert client.gather(client.map(bytes, futures, pure=False)) == values
    assert hosts.traces() == []


def test_a_client_that_vanishes_with_its_machine_leaves_nothing(hosts: DaskHosts) -> None:
    other = other_client(hosts, "client.submit(time.sleep, 1000).result()")
    other.stdout.readline()
    assert hosts.traces()
    kill_with_children(other)
    slowly_until(lambda: not hosts.traces())


def test_fire_and_forget_tasks_outlive_the_last_client(hosts: DaskHosts) -> None:
    code = "starling.fire_and_forget(client.submit(lambda: time.sleep(10) or print('done', flush=True)))"
    other_client(hosts, code).communicate()
    slowly_until(lambda: not hosts.traces())
    assert "\ndone\n" in hosts.logs()


def test_random_kills_lose_no_job(hosts: DaskHosts) -> None:
    seed = int(os.environ.get("TAKEOVER_SEED") or random.randrange(1 << 32))
    print("TAKEOVER_SEED", seed)
    choices = random.Random(seed)

    def kill_worker() -> None:
        hosts.kill(name := choices.choice(WORKERS), "dask")
        hosts.start_worker(name)

    def kill_second_client() -> None:
        other = other_client(hosts, "client.gather(client.map(time.sleep, [0.1] * 1000, pure=False))")
        time.sleep(choices.uniform(0, 10))
        kill_with_children(other)

    def kill_own_bridge() -> None:
        for bridge in with_role(psutil.Process().children(), "bridge"):
            bridge.kill()

    def kill_in_scheduler() -> None:
        hosts.kill("scheduler", choices.choice(["keeper", "head", "scheduler"]))

    def kill_in_worker() -> None:
        hosts.kill(choices.choice(WORKERS), choices.choice(["keeper", "node"]))

    def kill_cluster() -> None:
        stop_cluster(hosts, choices.choice([signal.SIGKILL, signal.SIGTERM]))
        start_cluster(hosts)

    def scale_down_and_up() -> None:
        name = choices.choice(WORKERS)
        with hosts.dask_client() as dask_client:
            dask_client.wait_for_workers(2, TIMEOUT_SECONDS)
            dask_client.retire_workers(names=[name])
        hosts.kill(name, "dask")
        hosts.start_worker(name)

    faults = [kill_worker, kill_second_client, kill_own_bridge, kill_in_scheduler, kill_in_worker, kill_cluster]
    faults.append(scale_down_and_up)
    with Client(hosts) as client:
        for _ in range(ROUNDS):
            job, expected = start_job(client)
            for fault in choices.sample(faults, 2):
                time.sleep(choices.uniform(0, 2))
                print(time.strftime("%X"), fault.__name__)
                fault()
            assert job.result(2 * TIMEOUT_SECONDS) == expected
            slowly_until(lambda: worker_names(client) == WORKERS)
    slowly_until(lambda: not hosts.traces())
