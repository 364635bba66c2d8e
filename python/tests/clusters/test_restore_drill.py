"""The drill of `docs/backup.md`: a cluster from a backup, which is left running beside its original."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

pytestmark = [pytest.mark.full_program, pytest.mark.slow]

REJECTED = "do not admit each other"
HALTED = "this node has stopped serving"


@pytest.fixture
def drill(nodes: Nodes, tmp_path: Path) -> Iterator[Nodes]:
    """It has a secret of its own and the restored directory, and has not started yet."""
    (tmp_path / "drill").mkdir()
    drill = Nodes(nodes.program, tmp_path / "drill")
    backup = tmp_path / "shop.backup"
    # A cluster that has stored nothing would just join the other.
    with nodes.client() as client:
        client.publish_dataset(orders=[1, 2])
    output = nodes.run("backup", str(backup))
    assert backup.exists(), output
    restore = [nodes.program, "restore", str(backup), "--data-dir", str(drill.folder / "data")]
    subprocess.run(restore, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
    try:
        yield drill
    finally:
        for name in list(drill.processes):
            drill.kill(name)


def serves(cluster: Nodes) -> bool:
    command = [cluster.program, "entities", "--join", cluster.address, "--secret-file", str(cluster.secret)]
    return subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS).returncode == 0


def log_of(cluster: Nodes) -> str:
    return (cluster.folder / "scheduler.log").read_text()


def meet_after_outage(production: Nodes, drill: Nodes) -> None:
    """Production is down while the drill starts, and then dials it."""
    production.kill("scheduler")
    drill.start_scheduler("--no-dashboard")
    until(lambda: serves(drill))
    production.start_scheduler("--no-dashboard", "--join", drill.address)


def test_a_drill_with_its_own_secret_cannot_meet_production(nodes: Nodes, drill: Nodes) -> None:
    meet_after_outage(nodes, drill)
    until(lambda: REJECTED in log_of(nodes))
    until(lambda: serves(nodes))
    assert serves(drill)
    assert HALTED not in log_of(nodes) + log_of(drill)


def test_a_drill_with_the_secret_of_production_halts_that(nodes: Nodes, drill: Nodes) -> None:
    shutil.copy(nodes.secret, drill.secret)
    meet_after_outage(nodes, drill)
    until(lambda: HALTED in log_of(nodes))
    assert serves(drill)
