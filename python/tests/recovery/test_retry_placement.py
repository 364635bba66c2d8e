"""Retries on a cluster with a broken worker."""

from __future__ import annotations

import os
import re
import time
import warnings
from collections.abc import Iterator

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, get_worker, wait


@pytest.fixture
def cluster(nodes: Nodes) -> Iterator[Client]:
    for name in ("good", "broken"):
        nodes.start_worker(name)
    with nodes.client() as client:
        client.wait_for_workers(2, timeout=TIMEOUT_SECONDS)
        yield client


def load(number: int, fault: str = "raise") -> int:
    if get_worker().name == "broken":
        if fault == "exit":
            os._exit(1)
        raise FileNotFoundError("the data is not mounted")
    time.sleep(0.05)
    return number


def test_one_retry_is_enough_and_the_worker_is_reported(cluster: Client, nodes: Nodes) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("ignore")
        warnings.simplefilter("always", RuntimeWarning)
        # The broken worker may start too slowly to get many tasks of the first rounds.
        for start in range(0, 1_000, 40):
            numbers = list(range(start, start + 40))
            assert cluster.gather(cluster.map(load, numbers, retries=1)) == numbers
            if caught:
                break
    [text] = [str(warning.message) for warning in caught]
    assert re.fullmatch(r"worker broken .* tasks of load .*the data is not mounted", text)
    until(lambda: "worker broken " in (nodes.folder / "scheduler.log").read_text())


@pytest.mark.filterwarnings("ignore:worker broken")
def test_every_kind_of_retry_avoids_the_broken_worker(cluster: Client) -> None:
    preferred = {"workers": "broken", "allow_other_workers": True}
    assert cluster.submit(load, 1, retries=1, **preferred).result(TIMEOUT_SECONDS) == 1
    assert cluster.submit(load, 2, "exit", **preferred).result(TIMEOUT_SECONDS) == 2
    failed = cluster.submit(load, 3, **preferred)
    wait(failed, TIMEOUT_SECONDS)
    assert failed.status == "error"
    failed.retry()
    assert failed.result(TIMEOUT_SECONDS) == 3


def test_a_task_that_only_the_broken_worker_may_run_fails(cluster: Client) -> None:
    with pytest.raises(FileNotFoundError):
        cluster.submit(load, 1, retries=5, workers="broken").result(TIMEOUT_SECONDS)
