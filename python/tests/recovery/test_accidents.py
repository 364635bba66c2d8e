"""Recovery from single faults, which must not change any result. `test_faults.py` combines them."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, Future, get_worker


def holders(client: Client, future: Future) -> list[str]:
    workers = client.scheduler_info()["workers"]
    return [workers[address]["name"] for address in client.who_has([future])[future.key]]


def crash_on_first_attempt(folder: Path, times: int) -> int:
    tries = len(os.listdir(folder))
    (folder / str(tries)).touch()
    if tries < times:
        os.kill(os.getpid(), signal.SIGKILL)
    return tries


def test_a_task_whose_process_is_killed_runs_again(client: Client, tmp_path: Path) -> None:
    assert client.submit(crash_on_first_attempt, tmp_path, 2).result() == 2


def test_a_task_that_kills_every_process_fails_after_the_allowed_failures(nodes: Nodes, tmp_path: Path) -> None:
    nodes.kill("scheduler")
    nodes.start_scheduler("--allowed-failures", "1")
    nodes.start_worker("first")
    (tries := tmp_path / "tries").mkdir()
    with nodes.client() as client, pytest.raises(starling.KilledWorker, match="crash_on_first_attempt"):
        client.submit(crash_on_first_attempt, tries, 100).result(TIMEOUT_SECONDS)
    assert len(os.listdir(tries)) == 2


def test_the_client_sends_a_lost_value_again(nodes: Nodes) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        value = client.scatter(-7)
        nodes.kill("first")
        nodes.start_worker("second")
        assert client.submit(abs, value).result(TIMEOUT_SECONDS) == 7


def test_a_value_that_the_client_cannot_keep_has_a_second_copy(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STARLING_CLIENT_KEEPS_BYTES", "0")
    nodes.start_worker("first")
    nodes.start_worker("second")
    with nodes.client() as client:
        client.wait_for_workers(2, TIMEOUT_SECONDS)
        value = client.scatter(-7)
        until(lambda: len(holders(client, value)) == 2)
        nodes.kill("first")
        assert client.submit(abs, value).result(TIMEOUT_SECONDS) == 7


def test_a_value_waits_for_a_scheduler(nodes: Nodes) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        nodes.kill("scheduler")
        length = client.submit(len, bytes(2 << 20))
        nodes.start_scheduler()
        assert length.result(TIMEOUT_SECONDS) == 2 << 20


@pytest.mark.base
def test_a_dataset_survives_a_restart_of_all_nodes(nodes: Nodes) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        client.publish_dataset(kept={"number": client.submit(abs, -7)})
    nodes.kill("first")
    nodes.kill("scheduler")
    nodes.start_scheduler()
    nodes.start_worker("second")
    with nodes.client() as client:
        assert client.get_dataset("kept")["number"].result(TIMEOUT_SECONDS) == 7


def test_a_worker_without_python_gets_no_tasks_and_is_reported(nodes: Nodes) -> None:
    nodes.start_worker("plain", options=())
    with nodes.client() as client:
        until(lambda: client.scheduler_info()["workers"])
        futures = client.map(lambda _: get_worker().name, range(50))
        until(
            lambda: any("plain" in nodes.run("explain", f"{job}.9") for job in re.findall(r"\d{5,}", nodes.run("jobs")))
        )
        nodes.start_worker("able")
        assert set(client.gather(futures)) == {"able"}
        assert any("plain" in line and "Python" in line for line in nodes.run("doctor").splitlines())
