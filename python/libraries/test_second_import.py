"""A program that changes only its import of `Client`, and takes other names from the real `dask.distributed`."""

from __future__ import annotations

import inspect
import os
import pickle
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import cloudpickle
import dask
import dask.array as da
import distributed
import pytest
from dask.distributed import (
    KilledWorker,
    Lock,
    Variable,
    as_completed,
    default_client,
    fire_and_forget,
    futures_of,
    get_client,
    get_task_stream,
    get_worker,
    performance_report,
    progress,
    rejoin,
    secede,
    wait,
    worker_client,
)

import starling

TIMEOUT_SECONDS = 60
PRIMITIVES = ("Event", "Lock", "MultiLock", "Queue", "Semaphore", "Variable")

# Workers cannot import this file.
cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture(scope="module")
def client() -> Iterator[starling.Client]:
    with starling.Client(n_workers=1, threads_per_worker=1) as client:
        yield client


@pytest.fixture
def dask_client(client: starling.Client) -> Iterator[Any]:
    addresses = {"dashboard_address": "127.0.0.1:0", "host": "127.0.0.1", "protocol": "tcp://"}
    with distributed.Client(processes=False, n_workers=1, **addresses) as dask_client:
        yield dask_client


def touch_after(gate: Path, path: Path) -> None:
    while not gate.exists():
        time.sleep(0.01)
    path.touch()


def test_forgotten_tasks_run(client: starling.Client, tmp_path: Path) -> None:
    for day in range(4):
        fire_and_forget(client.submit(touch_after, tmp_path / "gate", tmp_path / str(day)))
    (tmp_path / "gate").touch()
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while len(os.listdir(tmp_path)) < 5:
        assert time.monotonic() < deadline
        time.sleep(0.01)


def check_calls_with_futures(client: Any) -> None:
    futures = client.map(abs, [-1, -2, -3], pure=False)
    assert wait(futures).done == set(futures)
    assert set(futures_of({"nested": [futures]})) == set(futures)
    for given in (futures, iter(futures), dict.fromkeys(futures), dict.fromkeys(futures).keys()):
        assert sorted(result for _, result in as_completed(given, with_results=True)) == [1, 2, 3]
    persisted = client.persist(da.ones(4, chunks=2))
    assert len(wait(persisted).done) == 2


def test_calls_with_futures_are_forwarded(client: starling.Client, capsys: pytest.CaptureFixture[str]) -> None:
    check_calls_with_futures(client)
    assert len(wait(client.submit(abs, number) for number in range(3)).done) == 3
    progress(client.submit(abs, -4))
    assert "1 of 1 tasks" in "".join(capsys.readouterr())


def test_calls_without_futures_are_forwarded(client: starling.Client, tmp_path: Path) -> None:
    assert get_client() is default_client() is client
    for name in PRIMITIVES:
        assert type(getattr(distributed, name)()) is getattr(starling, name)
    pending = as_completed()
    with get_task_stream() as stream, performance_report(str(tmp_path / "report.html")):
        pending.add(client.submit(abs, -5))
        assert next(pending).result() == 5
    assert (len(stream.data), os.listdir(tmp_path)) == (1, ["report.html"])


def test_calls_in_a_task_are_forwarded(client: starling.Client) -> None:
    def task() -> tuple[bool, int]:
        secede()
        rejoin()
        with worker_client() as inner, Lock("shared"):
            return get_worker() is starling.get_worker(), inner.submit(abs, -6).result()

    assert client.submit(task).result() == (True, 6)
    with pytest.raises(ValueError, match=r"No worker"):
        get_worker()


def test_dasks_class_catches_a_killed_worker(client: starling.Client) -> None:
    with pytest.raises(KilledWorker) as caught:
        client.submit(os._exit, 1).result()
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (str(copy), copy.task) == (caught.value.args[0], caught.value.task)
    assert not hasattr(copy, "last_worker")


def test_packages_addresses_subclasses_and_pickles_get_dasks_own(client: starling.Client) -> None:
    class Subclass(Variable):
        pass

    # Dask would choose its own shuffle if it found a client.
    with dask.config.set({"dataframe.shuffle.method": None}):
        assert dask.utils.get_default_shuffle_method() == "disk"
    with pytest.raises(ValueError, match="unknown address scheme"):
        get_client("unknown://127.0.0.1:1")
    assert type(Subclass("name")) is Subclass
    pickled = b"cdistributed\nVariable\n(Vname\ntR."
    unpickled = pickle.loads(pickled)
    created = Variable("name")
    assert (type(unpickled), type(created)) == (Variable, starling.Variable)
    assert list(inspect.signature(Variable).parameters) == ["name", "client"]
    assert "fs" in inspect.signature(wait).parameters


def test_beside_a_dask_client_each_call_goes_to_its_owner(client: starling.Client, dask_client: Any) -> None:
    check_calls_with_futures(client)
    check_calls_with_futures(dask_client)
    assert get_client() is default_client() is dask_client
    for name in PRIMITIVES:
        assert type(getattr(distributed, name)()) is getattr(distributed, name)
    assert type(Variable("name", client=client)) is starling.Variable
    assert dask_client.submit(lambda: type(get_worker())).result() is distributed.Worker

    def submit_from_task() -> int:
        with worker_client() as inner:
            return int(inner.submit(abs, -7).result())

    assert dask_client.submit(submit_from_task).result() == 7
    with pytest.raises(TypeError, match="futures of both Dask and Starling"):
        fire_and_forget([client.submit(abs, -1), dask_client.submit(abs, -1)])


def test_a_dask_client_that_is_not_the_default_keeps_its_calls(client: starling.Client, dask_client: Any) -> None:
    cluster = dask_client.cluster
    with distributed.Client(cluster, set_as_default=False) as other:
        distributed.client._del_global_client(dask_client)
        future = other.submit(abs, -8)
        assert futures_of([future]) == [future]
        assert type(Variable("name", client=other)) is Variable


def test_distributed_is_not_imported_for_this_and_nothing_is_forwarded_without_a_client() -> None:
    script = """
import sys, starling
with starling.Client(n_workers=0) as client:
    assert "distributed" not in sys.modules
    from distributed import Variable, get_client
    assert get_client() is client
assert type(Variable()) is Variable
try:
    get_client()
except ValueError as error:
    print(error)
"""
    output = subprocess.check_output([sys.executable, "-c", script], text=True, timeout=TIMEOUT_SECONDS)
    assert output.startswith("No global client")
