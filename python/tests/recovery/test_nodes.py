"""Clients of multi-process clusters, and recovery from the loss of nodes."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, Future, get_worker

da = pytest.importorskip("dask.array")


def block_until_go(block: Any, folder: Path) -> Any:
    """Records which worker it runs on, and returns the block once the test releases it."""
    (folder / f"runs-on-{get_worker().name}").touch()
    until((folder / "go").exists)
    return block


def blocking_sum(folder: Path) -> Any:
    """A sum of 2016 whose tasks block midway, after a rechunk whose outputs are spread over all workers."""
    rows = da.arange(64, chunks=16).reshape(4, 16).rechunk((4, 4))
    return rows.map_blocks(block_until_go, folder, meta=rows._meta).rechunk((1, 16)).sum()


@pytest.mark.base
def test_a_computation_survives_a_killed_worker(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        total = client.compute(blocking_sum(tmp_path))
        until((tmp_path / "runs-on-first").exists)
        nodes.kill("first")
        nodes.start_worker("second")
        (tmp_path / "go").touch()
        assert total.result(TIMEOUT_SECONDS) == 2016


@pytest.mark.base
def test_a_computation_survives_a_killed_scheduler(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        total = client.compute(blocking_sum(tmp_path))
        until((tmp_path / "runs-on-first").exists)
        nodes.kill("scheduler")
        (tmp_path / "go").touch()
        nodes.start_scheduler()
        assert total.result(TIMEOUT_SECONDS) == 2016


def backing_inode(block: Any) -> str:
    """The inode of the shared memory that backs an array; 0 for private memory."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        span, _, _, _, inode = line.split()[:5]
        start, end = (int(address, 16) for address in span.split("-"))
        if start <= block.ctypes.data < end:
            return inode
    raise LookupError("the array is nowhere")


@pytest.mark.linux_only
def test_workers_of_one_host_read_an_array_in_place(nodes: Nodes) -> None:
    names = ["first", "second"]
    for name in names:
        nodes.start_worker(name)
    with nodes.client() as client:
        block = client.submit(pytest.importorskip("numpy").ones, 1 << 20, workers="first")
        first, second = client.gather([client.submit(backing_inode, block, workers=name, pure=False) for name in names])
        assert first == second != "0"


def test_a_cluster_is_found_by_its_scheduler_file(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("first")
    with Client(scheduler_file=tmp_path / "scheduler.json", secret_file=str(nodes.secret)) as client:
        assert client.submit(lambda: get_worker().name).result(TIMEOUT_SECONDS) == "first"


def test_a_dataset_survives_its_client(nodes: Nodes) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        client.publish_dataset(numbers=da.arange(10, chunks=5).persist())
    with nodes.client() as client:
        assert (client.get_dataset("numbers") + 1).sum().compute() == 55


def wait_for_version_warning(caught: pytest.WarningsRecorder) -> str:
    """Waits for a `VersionMismatchWarning`, and returns its message."""
    until(lambda: any(each.category is starling.VersionMismatchWarning for each in caught))
    return str(caught.pop(starling.VersionMismatchWarning).message)


def test_a_worker_with_mismatched_packages_is_reported(
    nodes: Nodes, tmp_path: Path, recwarn: pytest.WarningsRecorder
) -> None:
    metadata = tmp_path / "packages" / "numpy-1.0.dist-info" / "METADATA"
    metadata.parent.mkdir(parents=True)
    metadata.write_text("Name: numpy\nVersion: 1.0\n")
    difference = r"\(numpy is \S+ here and 1\.0 there\)"
    with nodes.client() as client:
        nodes.start_worker("old", tmp_path / "packages")
        assert re.search(f"the worker old .*{difference}", wait_for_version_warning(recwarn))
        with pytest.raises(starling.VersionMismatch, match=difference):
            client.get_versions(check=True)


def test_a_worker_with_another_python_gets_no_tasks(
    nodes: Nodes, tmp_path: Path, recwarn: pytest.WarningsRecorder
) -> None:
    (tmp_path / "sitecustomize.py").write_text("import platform; platform.python_version = lambda: '3.9.0'")
    nodes.start_worker("old", tmp_path)
    with nodes.client() as client:
        assert "the worker old runs Python 3.9 and this client" in wait_for_version_warning(recwarn)
        futures = client.map(lambda _: get_worker().name, range(20))
        nodes.start_worker("same")
        assert set(client.gather(futures)) == {"same"}


@pytest.mark.parametrize("is_kept", [False, True])
@pytest.mark.parametrize("is_graph", [False, True])
def test_the_data_of_a_call_or_graph_survives_a_worker(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_graph: bool, is_kept: bool
) -> None:
    nodes.start_worker("first")
    nodes.start_worker("second")
    ones = np.ones(500_000)
    if not is_kept:
        monkeypatch.setenv("STARLING_CLIENT_KEEPS_BYTES", "0")
    with nodes.client() as client:
        client.wait_for_workers(2)
        sent, send = [], client._session.store
        monkeypatch.setattr(client._session, "store", lambda *given: sent.append(send(*given)) or sent[-1])
        if is_graph:
            blocks = da.from_array(ones, chunks=250_000).map_blocks(np.copy)
            future = client.compute(blocks.map_blocks(block_until_go, tmp_path, meta=ones[:0]), optimize_graph=False)
        else:
            future = client.submit(block_until_go, ones, tmp_path)
        assert sent
        if not is_kept:
            until(
                lambda: all(
                    len(holders) == 2 for holders in client.who_has([Future(it, client) for it in sent]).values()
                )
            )
        sent.clear()
        until(lambda: list(tmp_path.glob("runs-on-*")))
        nodes.kill(next(tmp_path.glob("runs-on-*")).name.removeprefix("runs-on-"))
        (tmp_path / "go").touch()
        assert future.result(TIMEOUT_SECONDS).sum() == 500_000


def test_a_value_waits_for_a_worker_and_can_be_scattered_again_once_it_is_lost(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STARLING_CLIENT_KEEPS_BYTES", "0")
    with nodes.client() as client:
        nodes.start_worker("first")
        lost = client.scatter(-7)
        nodes.kill("first")
        until(lambda: not client.nthreads())
        nodes.start_worker("second")
        again = client.scatter(-7)
        assert (client.submit(abs, again).result(TIMEOUT_SECONDS), again == lost) == (7, False)


def test_run_does_not_wait_for_a_worker_that_is_not_there(nodes: Nodes) -> None:
    with nodes.client() as client, pytest.raises(starling.KilledWorker, match="no worker 'nobody'"):
        client.run(os.getpid, workers=["nobody"])


def test_a_persisted_collection_whose_data_is_lost_is_recomputed(nodes: Nodes) -> None:
    nodes.start_worker("first")
    array = da.from_array(np.ones(10_000), chunks=5_000) + 1
    with nodes.client() as client:
        persisted = array.persist()
        starling.wait(persisted)
        nodes.kill("first")
        until(lambda: not client.nthreads())
        nodes.start_worker("second")
        assert array.persist().sum().compute() == 20_000
