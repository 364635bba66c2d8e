"""What libraries read from a client: `scheduler_info`, progress bars, `MemorySampler`, keys and module names."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import weakref
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from dask.base import tokenize
from waiting import until

from starling import Client, Event, Lock, Queue, Variable, wait
from starling._core.rpc_request import RpcRequest
from starling._diagnostics import scheduler_info
from starling._distributed.memory_sampler import MemorySampler
from starling._distributed.progressbar import MultiProgressBar, TextProgressBar

pytestmark = pytest.mark.own_cluster


def test_scheduler_info_has_services_and_metrics(client: Client) -> None:
    future = client.scatter(bytes(5_000_000), workers="worker-0")
    ((address,),) = client.who_has(future).values()
    until(lambda: client.scheduler_info()["workers"][address]["metrics"]["task_counts"].get("memory"))
    info = json.loads(json.dumps(client.scheduler_info()))
    worker = info["workers"][address]
    assert f":{info['services']['dashboard']}/" in client.dashboard_link
    assert worker["metrics"]["memory"] > 0
    assert worker["metrics"]["managed_bytes"] >= 5_000_000
    assert (worker["type"], worker["status"]) == ("Worker", "running")
    assert worker["local_directory"] == client.run(lambda dask_worker: dask_worker.local_directory)[address]
    assert client.cluster.scheduler_info.keys() == info.keys()


def test_slow_metrics_are_not_requested_at_each_call(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    subjects: list[str] = []

    def request(session: Any, subject: str, details: Any) -> RpcRequest:
        subjects.append(subject)
        return RpcRequest(session, subject, details)

    monkeypatch.setattr(scheduler_info, "RpcRequest", request)
    monkeypatch.setattr(scheduler_info, "_slow_reports", weakref.WeakKeyDictionary())
    monkeypatch.setattr(scheduler_info, "_SLOW_SECONDS", 0)
    assert [len(client.scheduler_info(count)["workers"]) for count in (1, 2, 2, 1)] == [1, 2, 2, 1]
    assert subjects.count("metrics") == 2
    monkeypatch.setattr(scheduler_info, "_REUSE_SECONDS", 0)
    client.scheduler_info()
    assert subjects.count("metrics") == 3


def test_a_memory_sampler_sees_results(client: Client) -> None:
    sampler = MemorySampler()
    with sampler.sample("results", client=client, measure="managed", interval=0.01):
        future = client.submit(np.ones, 5_000_000)
        wait(future)

    async def sample_process() -> None:
        async with sampler.sample("process", client=client):
            pass

    asyncio.run(sample_process())
    frame = sampler.to_pandas(align=True)
    assert list(frame.columns) == ["results", "process"]
    assert frame.index[0].total_seconds() == 0
    assert frame["results"].iloc[0] < 40_000_000 <= frame["results"].max()
    assert frame["process"].max() >= 40_000_000
    with pytest.raises(ValueError, match="pass one of process"):
        sampler.sample(client=client, measure="all")


def test_progress_bars_report_their_counts(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    futures, seen = client.map(abs, range(5)), []
    assert TextProgressBar(futures, width=4).status == "finished"
    assert "[####] | 100% Completed" in capsys.readouterr().out
    blocked, failed = client.submit(abs, -1, resources={"absent": 1}), client.submit(divmod, 1, 0)

    class Bar(MultiProgressBar):
        def _draw_bar(self, remaining: Any, all: Any, **others: Any) -> None:
            seen.append((remaining, all, others["status"], type(others.get("exception"))))

    asyncio.run(Bar([*futures[1:], blocked, failed], group_by=lambda key: key[:3]).listen())
    assert seen[-1] == ({"abs": 1, "div": 1}, {"abs": 5, "div": 1}, "error", ZeroDivisionError)


def test_a_scattered_value_has_the_key_that_dask_gives_it(client: Client) -> None:
    array = np.arange(500_000)
    first = client.scatter(array, workers="worker-0")
    assert first.key == f"ndarray-{tokenize(array)}"
    assert client.scatter(array, workers="worker-0") == first
    in_order, reversed_order = client.scatter([{"a": 1, "b": 2}, {"b": 2, "a": 1}])
    assert [list(each.result()) for each in (in_order, reversed_order)] == [["a", "b"], ["b", "a"]]
    elsewhere = client.scatter(array, workers="worker-1")
    assert client.who_has(elsewhere)[elsewhere.key] == tuple(client.nthreads(["worker-1"]))


class Model:
    def __init__(self) -> None:
        self.weights = np.zeros(100_000)

    def __dask_tokenize__(self) -> str:
        return "model"


def test_a_changed_value_with_the_same_token_is_scattered_again(client: Client) -> None:
    first = client.scatter(model := Model())
    model.weights += 1
    assert [future.result().weights[0] for future in (first, client.scatter(model))] == [0, 1]


@pytest.mark.parametrize("name", [Path("folder/a.nc"), ("write", Path("a.nc"))])
def test_shared_state_may_be_named_by_a_path(client: Client, name: Any) -> None:
    with Lock(name, client) as lock:
        assert not client.submit(lambda lock: lock.acquire(blocking=False), lock, pure=False).result()
    Event(name, client).set()
    Variable(name, client).set(1)
    Queue(name, client).put(2)
    assert (Event(name, client).is_set(), Variable(name, client).get(), Queue(name, client).get()) == (True, 1, 2)


PROGRAM = """
import pickle, cloudpickle, starling
starling.as_distributed()
from dask.distributed.diagnostics.progressbar import TextProgressBar
import distributed.diagnostics.progressbar as progressbar
assert progressbar.TextProgressBar is TextProgressBar
classes = [starling.Client, starling.AsyncClient, starling.Future, starling.LocalCluster]
assert [cls.__module__ for cls in classes] == ["distributed.client"] * 3 + ["distributed.deploy.local"]
for pickled in (pickle.dumps(classes), cloudpickle.dumps(classes)):
    assert b"distributed" not in pickled
    assert pickle.loads(pickled) == classes
"""


@pytest.mark.slow
def test_the_shim_has_dasks_module_names_and_pickles_do_not() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=Path(__file__).parents[2], check=True)
