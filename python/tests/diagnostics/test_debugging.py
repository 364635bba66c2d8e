"""Profiles and stacks of tasks, rerunning them locally, and replacing the processes of a worker."""

from __future__ import annotations

import os
import sys
import time
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import pytest
from waiting import is_running, until

from starling import Client, StarlingError, wait
from starling._diagnostics.profiles import FlameGraph, tree_of

pytestmark = [pytest.mark.full_program, pytest.mark.own_cluster]


def wait_for_file(folder: Path) -> int:
    (folder / f"started-{os.getpid()}").touch()
    while not (folder / "end").exists():
        time.sleep(0.01)
    return os.getpid()


def nodes_of(tree: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield tree
    for child in tree["children"].values():
        yield from nodes_of(child)


def test_a_running_task_has_a_stack_and_leaves_a_profile(client: Client, tmp_path: Path) -> None:
    began = time.time()
    running = client.submit(wait_for_file, tmp_path, key="waiter-1", workers="worker-1")
    dependent, unrelated = client.submit(str, running), client.submit(abs, -1, workers="worker-0")
    (address,) = client.nthreads(["worker-1"])
    until(lambda: any(tmp_path.iterdir()) and client.call_stack() and client.profile("waiter")["children"])
    until(lambda: "time.sleep(0.01)" in client.call_stack(dependent)[address]["waiter-1"][0])
    assert client.call_stack(keys=["waiter-1"])[address]["waiter-1"][0].startswith(f'  File "{__file__}", line ')
    assert client.call_stack(unrelated) == {}
    (tmp_path / "end").touch()
    wait(dependent)

    profile = client.profile("waiter", start=began)
    (function,) = (node for node in nodes_of(profile) if node["description"]["name"] == "wait_for_file")
    assert function["identifier"] == f"wait_for_file;{__file__};{wait_for_file.__code__.co_firstlineno}"
    assert 0 < function["count"] <= profile["count"] <= 100 * (time.time() - began) + 10
    by_worker = client.profile("waiter", merge_workers=False)
    assert {worker for worker, tree in by_worker.items() if tree["count"]} == {address}
    others = [{"key": "other"}, {"key": "waiter", "stop": began}, {"key": "waiter", "workers": "worker-0"}]
    assert [client.profile(**options)["count"] for options in others] == [0, 0, 0]
    assert client.profile("waiter", filename=tmp_path / "profile.html")[0] == profile
    assert "wait_for_file" in (tmp_path / "profile.html").read_text()


def test_a_flame_graph_escapes_names() -> None:
    page = FlameGraph(tree_of([["task", 1, [["<b>", '"><i>', 1, 1, "<u>"]]]])).page()
    assert "&lt;b&gt;" in page
    assert not any(tag in page for tag in ("<b>", "<i>", "<u>"))


def divide(x: float, y: float) -> float:
    return x / y


def test_the_cause_of_an_error_runs_locally_with_its_released_inputs(client: Client) -> None:
    failed = client.submit(str, client.submit(divide, client.submit(abs, -7), y=client.submit(min, 0, 1)))
    with pytest.raises(ZeroDivisionError) as raised:
        client.recreate_error_locally(failed)
    *_, (frame, _) = traceback.walk_tb(raised.value.__traceback__)
    assert frame.f_locals == {"x": 7, "y": 0}
    with pytest.raises(ValueError, match="No errored futures"):
        client.recreate_error_locally(client.submit(abs, 1))


def test_an_error_of_a_collection_runs_locally(client: Client) -> None:
    def fail(block: Any) -> Any:
        raise LookupError(os.getpid(), block.sum())

    array = da.ones((4, 4), chunks=(1, 4)).rechunk((4, 1)).map_blocks(fail, meta=da.ones((1, 1))._meta)
    for collection in (client.persist(array), client.compute(array.sum())):
        with pytest.raises(LookupError) as raised:
            client.recreate_error_locally(collection)
        assert raised.value.args == (os.getpid(), 4)


def test_a_finished_task_runs_locally(client: Client) -> None:
    scattered = client.scatter(10)
    futures = client.map(lambda x, y: (x + y, os.getpid()), range(40), [scattered] * 40)
    assert client.recreate_task_locally(futures[3]) == (13, os.getpid())
    assert client.recreate_task_locally(client.map(abs, range(-40, 0))[0]) == 40
    assert client.recreate_task_locally(client.compute(dask.delayed(sum)([dask.delayed(abs)(-2), 3]))) == 5


def test_a_task_without_its_input_is_not_recreated(client: Client) -> None:
    with pytest.raises(StarlingError, match="no longer has its call or an input"):
        client.recreate_task_locally(client.submit(len, bytes(2_000_000)))


def test_a_restarted_worker_reruns_its_task_and_keeps_its_results(client: Client, tmp_path: Path) -> None:
    workers, kept = client.nthreads(), client.scatter(b"kept", workers="worker-0")
    other = client.submit(os.getpid, workers="worker-1", pure=False).result()
    client.run(lambda: os.environ.update(BEFORE_RESTART="1"))
    running = client.submit(wait_for_file, tmp_path, workers="worker-0")
    # More often than the scheduler lets a process die.
    for restarts in range(4):
        until(lambda restarts=restarts: len(list(tmp_path.iterdir())) > restarts)
        assert client.restart_workers(["worker-0"]) == {"worker-0": "OK"}
    (tmp_path / "end").touch()
    last = running.result()
    pids = {int(path.name.removeprefix("started-")) for path in tmp_path.glob("started-*")}
    assert len(pids) == 5
    assert set(filter(is_running, pids | {other})) == {last, other}
    variables = client.run(os.getenv, "BEFORE_RESTART", workers=["worker-0", "worker-1"])
    assert variables == {"worker-0": None, "worker-1": "1"}
    assert (client.nthreads(), kept.result()) == (workers, b"kept")
    with pytest.raises(KeyError, match="no worker 'nobody'"):
        client.restart_workers(["nobody"])


@pytest.mark.parametrize("is_enabled", [False, True])
def test_the_sampler_follows_its_setting_without_importing_dask(is_enabled: bool) -> None:
    def pause() -> tuple[bool, bool]:
        time.sleep(0.2)
        while is_enabled and not sys.modules["starling._worker.stack_history"]._history:
            time.sleep(0.01)
        return "dask" in sys.modules, bool(sys.modules["starling._worker.stack_history"]._history)

    with dask.config.set({"distributed.worker.profile.enabled": is_enabled}), Client(n_workers=1) as client:
        assert client.submit(pause).result() == (False, is_enabled)


def test_a_disabled_sampler_reads_no_frames() -> None:
    def count_reads() -> int:
        task_stacks, reads = sys.modules["starling._worker.task_stacks"], []
        current_frames = task_stacks.current_frames
        task_stacks.current_frames = lambda: reads.append(1) or current_frames()
        time.sleep(0.3)
        return len(reads)

    with dask.config.set({"distributed.worker.profile.enabled": False}), Client(n_workers=1) as client:
        assert client.submit(count_reads).result() == 0
