"""Two clusters with one secret: an unrelated one, and one from a backup. The program needs no entities for this."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Variable

pytestmark = pytest.mark.slow


@pytest.fixture
def second(nodes: Nodes, tmp_path: Path) -> Iterator[Nodes]:
    """A cluster with the secret of `nodes`, which has not started yet."""
    (tmp_path / "second").mkdir()
    second = Nodes(nodes.program, tmp_path / "second")
    shutil.copy(nodes.secret, second.secret)
    try:
        yield second
    finally:
        for name in list(second.processes):
            second.kill(name)


def wait_until_ready(cluster: Nodes) -> None:
    until(lambda: "is ready" in (cluster.folder / "scheduler.log").read_text())


def issue(cluster: Nodes) -> str:
    wait_until_ready(cluster)
    return str(re.findall(r"starling://\S+", cluster.run("ticket", "--role", "client"))[0])


def run_as_guest(cluster: Nodes, ticket: str, command: str) -> subprocess.CompletedProcess[str]:
    environment = {"HOME": str(cluster.folder / "guest"), "STARLING_SECRET": ticket}
    arguments = [cluster.program, command, "--join", cluster.address]
    return subprocess.run(arguments, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def status_of_metrics(cluster: Nodes, token: str) -> int:
    until(lambda: "#token=" in cluster.run("dashboard"))
    port = re.findall(r":(\d+)/?#token=", cluster.run("dashboard"))[0]
    connection = HTTPConnection("127.0.0.1", int(port), timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
        return connection.getresponse().status
    finally:
        connection.close()


def test_neither_a_ticket_nor_its_dashboard_token_opens_another_cluster(nodes: Nodes, second: Nodes) -> None:
    ticket = issue(nodes)
    second.start_scheduler("--dashboard-address", "127.0.0.1:0")
    wait_until_ready(second)
    assert "issued by another cluster" in run_as_guest(second, ticket, "status").stderr

    until(lambda: "#token=" in nodes.run("dashboard"))
    token = run_as_guest(nodes, ticket, "dashboard").stdout.strip().split("#token=")[1]
    assert (status_of_metrics(nodes, token), status_of_metrics(second, token)) == (200, 401)


def test_a_restored_cluster_has_the_state_and_the_revocations(nodes: Nodes, second: Nodes, tmp_path: Path) -> None:
    valid, revoked = issue(nodes), issue(nodes)
    assert "is revoked on 1 of 1 nodes" in nodes.run("ticket", "revoke", revoked)
    with nodes.client() as client:
        Variable("orders", client).set(12)
    backup = str(tmp_path / "cluster.backup")
    assert "wrote" in nodes.run("backup", backup)
    nodes.kill("scheduler")

    restore = [nodes.program, "restore", backup, "--data-dir", str(second.folder / "data")]
    subprocess.run(restore, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
    second.start_scheduler("--no-dashboard")
    wait_until_ready(second)
    with second.client() as client:
        assert Variable("orders", client).get(timeout=TIMEOUT_SECONDS) == 12
    assert run_as_guest(second, valid, "status").returncode == 0
    assert "the ticket was revoked" in run_as_guest(second, revoked, "status").stderr
