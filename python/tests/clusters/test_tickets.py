"""Clients and workers with tickets, and rotations of the secret."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, LocalCluster
from starling._clusters.deploy.companion import Companion
from starling._dask_hooks import dask_config
from starling.errors import ClusterLost, StarlingError

pytestmark = pytest.mark.slow


def issue(nodes: Nodes, role: str) -> str:
    return str(re.findall(r"starling://\S+", nodes.run("ticket", "--role", role))[0])


def start_worker(nodes: Nodes) -> None:
    """Starts a worker that has only a ticket."""
    file = nodes.folder / "ticket"
    file.touch(0o600)
    file.write_text(issue(nodes, "worker"))
    options = ["--listen", "/ip4/127.0.0.1/tcp/0", "--threads", "1", "--python", sys.executable]
    nodes.start("guest", options, secret=file)


def hold(value: int, folder: Path) -> int:
    (folder / "runs").touch()
    until((folder / "go").exists)
    return value


def test_a_job_survives_a_rotation_and_ends_with_its_ticket(nodes: Nodes, tmp_path: Path) -> None:
    start_worker(nodes)
    ticket = issue(nodes, "client")
    with Client(ticket, timeout=TIMEOUT_SECONDS) as client:
        assert isinstance(client._owned, Companion)
        for part in ("cmdline", "environ"):
            assert b"starling://" not in Path(f"/proc/{client._owned._process.pid}/{part}").read_bytes()
        total = client.submit(sum, client.map(hold, range(10), folder=tmp_path))
        until((tmp_path / "runs").exists)
        assert "rotated on 2 of 2 nodes" in nodes.run("secret", "rotate")
        (tmp_path / "go").touch()
        assert total.result(TIMEOUT_SECONDS) == 45
        with pytest.raises(ClusterLost, match="secret was rotated"):
            Client(ticket, timeout=TIMEOUT_SECONDS)

        pending = client.submit(abs, 1, resources={"absent": 1})
        nodes.run("ticket", "revoke", ticket)
        with pytest.raises(ClusterLost, match="the ticket was revoked"):
            pending.result(TIMEOUT_SECONDS)


def test_a_viewer_ticket_is_read_only(nodes: Nodes) -> None:
    start_worker(nodes)
    ticket = issue(nodes, "viewer")
    with Client(ticket, timeout=TIMEOUT_SECONDS) as viewer:
        viewer.wait_for_workers(1, TIMEOUT_SECONDS)
        assert [worker["name"] for worker in viewer.scheduler_info()["workers"].values()] == ["guest"]
        assert re.search("#token=[0-9a-f]{88}$", viewer.dashboard_link)
        for call in (
            lambda: viewer.submit(abs, 1).result(TIMEOUT_SECONDS),
            lambda: viewer.scatter(1).result(TIMEOUT_SECONDS),
            lambda: viewer.run(os.getpid),
            lambda: viewer.set_metadata("key", 1),
        ):
            with pytest.raises(StarlingError, match="viewer ticket"):
                call()

    async def count() -> int:
        async with Client(ticket, asynchronous=True) as client:
            return len(await client.nthreads())

    assert asyncio.run(count()) == 1


def test_a_ticket_reaches_neither_errors_nor_tasks() -> None:
    dask = pytest.importorskip("dask")
    ticket = "starling://client:confidential@head.invalid:1"
    for options in ({}, {"n_workers": 1}, {"insecure": True}):
        with pytest.raises((ClusterLost, TypeError, ValueError), match="ticket") as error:
            Client(ticket, **options)
        assert "confidential" not in str(error.value)
    with dask.config.set({"scheduler-address": ticket}):
        inherited = dask.config.deserialize(dask_config.worker_environment()["DASK_INTERNAL_INHERIT_CONFIG"])
    assert "confidential" not in str(inherited)


def test_a_local_cluster_survives_a_secret_rotation(program: str, tmp_path: Path) -> None:
    with LocalCluster(n_workers=1, dashboard_address=None) as cluster:
        command = [program, "secret", "rotate", "--join", cluster.scheduler_address.removeprefix("tcp://")]
        subprocess.run(command, env={"HOME": str(tmp_path)}, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
        cluster.scale(2)
        with Client(cluster.scheduler_address) as client:
            client.wait_for_workers(2, TIMEOUT_SECONDS)
