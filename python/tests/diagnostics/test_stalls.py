"""Stall warnings: a wait that cannot finish explains why."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, Event, LocalCluster, Lock, Queue, Semaphore, StallWarning, Variable, get_client
from starling._diagnostics import stalls

pytestmark = pytest.mark.full_program


@pytest.fixture(autouse=True)
def _short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_POLL_SECONDS", "_CERTAIN_SECONDS", "_LIKELY_SECONDS"):
        monkeypatch.setattr(stalls, name, 0.1)


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(threads_per_worker=2, resources={"gpu": 1}, dashboard_address=None) as client:
        yield client
        # A call that is in a deadlock never finishes.
        client.close(timeout=0)


class StallWarnings:
    """The stall warnings recorded so far."""

    def __init__(self, recorded: pytest.WarningsRecorder) -> None:
        self._recorded = recorded

    def all(self) -> list[str]:
        return [str(warning.message) for warning in self._recorded if warning.category is StallWarning]

    def wait_for(self, *parts: str) -> None:
        until(lambda: any(all(part in message for part in parts) for message in self.all()))


@pytest.fixture
def stall_warnings(recwarn: pytest.WarningsRecorder) -> StallWarnings:
    return StallWarnings(recwarn)


def in_background(*waits: Callable[[], object]) -> None:
    """Starts blocking calls on threads. They end when their client closes."""

    def run(wait: Callable[[], object]) -> None:
        with pytest.raises(starling.ClusterLost):
            wait()

    for wait in waits:
        threading.Thread(target=run, args=(wait,), daemon=True).start()


def test_tasks_that_no_worker_may_run_warn_once_for_each_reason(client: Client, stall_warnings: StallWarnings) -> None:
    lacking = client.map(abs, range(100), resources={"gpu": 2})
    stall_warnings.wait_for("the task abs cannot start", "worker-0 has 1 of the resource gpu, and the task takes 2")
    client.cancel(lacking)
    last = client.submit(len, "", workers=["nobody"])
    for _ in range(50):
        last = client.submit(abs, last)
    stall_warnings.wait_for("the task len cannot start", "is not one of the workers")
    in_background(lambda: client.start_actor("model", list, resources={"tpu": 1}))
    stall_warnings.wait_for("model cannot finish", "tpu")
    assert len(stall_warnings.all()) == 3


def test_a_task_that_holds_what_its_subtask_needs(client: Client, stall_warnings: StallWarnings) -> None:
    def outer() -> int:
        return int(get_client().submit(abs, -1, resources={"gpu": 1}).result())

    future = client.submit(outer, resources={"gpu": 1})
    stall_warnings.wait_for("in a task", "may be in a deadlock", "has 0 of the resource gpu left")
    assert future.status == "pending"


def test_work_that_is_only_slow_does_not_warn(client: Client, stall_warnings: StallWarnings) -> None:
    def set_late() -> None:
        time.sleep(1.5)
        Event("late").set()

    futures = [client.submit(set_late, resources={"gpu": 1}), client.submit(abs, -1, resources={"gpu": 1})]
    until(lambda: any(client.processing().values()))
    assert Event("late").wait()
    client.gather(futures)
    assert stall_warnings.all() == []


@pytest.mark.parametrize("way", ["secede", "worker_client"])
def test_a_seceded_task_gives_a_late_and_tentative_warning(
    client: Client, stall_warnings: StallWarnings, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, way: str
) -> None:
    def work() -> None:
        with starling.worker_client(separate_thread=way == "worker_client"):
            if way == "secede":
                starling.secede()
            Event("begun").set()
            while not (tmp_path / "enough").exists():
                time.sleep(0.05)

    polls: list[list[stalls._Stall]] = []
    report = stalls._Watcher._report
    monkeypatch.setattr(stalls._Watcher, "_report", lambda self, found: (report(self, found), polls.append(found)))
    working = client.submit(work, resources={"gpu": 1})
    assert Event("begun").wait(TIMEOUT_SECONDS)
    behind = client.submit(abs, -1, resources={"gpu": 1})
    in_background(Queue("found").get)
    until(lambda: sum(len(found) == 2 for found in polls) >= 5)
    assert stall_warnings.all() == []
    monkeypatch.setattr(stalls, "_POSSIBLE_SECONDS", 0.1)
    stall_warnings.wait_for("may be in a deadlock", "or have seceded", "has 0 of the resource gpu left")
    stall_warnings.wait_for("the queue 'found' is empty", "or have seceded", "may be a deadlock")
    assert not any("no task is running" in message or "cannot finish" in message for message in stall_warnings.all())
    (tmp_path / "enough").touch()
    assert client.gather([working, behind]) == [None, 1]


def test_shared_objects_that_no_task_can_change(client: Client, stall_warnings: StallWarnings) -> None:
    full = Queue("full", maxsize=1)
    full.put(1)
    assert Lock("index").acquire()
    assert Semaphore(1, "database").acquire()
    in_background(Variable("rate").get, Queue("found").get, Event("loaded").wait, lambda: full.put(2))
    in_background(Lock("index").acquire, Semaphore(1, "database").acquire)
    for state in (
        "the variable 'rate' has no value",
        "the queue 'found' is empty",
        "the queue 'full' is full",
        "the event 'loaded' is not set",
        "the lock 'index' is taken",
        "the semaphore 'database' is taken",
    ):
        stall_warnings.wait_for(state, "no task is running")


def test_a_cluster_that_starts_no_workers(stall_warnings: StallWarnings) -> None:
    with LocalCluster(0, dashboard_address=None) as cluster, Client(cluster) as client:
        future = client.submit(abs, -1, key="distance")
        stall_warnings.wait_for("distance waits", "has no worker", "scale")
        in_background(lambda: client.wait_for_workers(2), lambda: cluster.wait_for_workers(3))
        cluster.scale(1)
        assert future.result(TIMEOUT_SECONDS) == 1
        stall_warnings.wait_for("wait_for_workers(2)")
        stall_warnings.wait_for("wait_for_workers(3)")


def test_a_dataset_of_another_version_of_python(nodes: Nodes, tmp_path: Path, stall_warnings: StallWarnings) -> None:
    (old := tmp_path / "old").mkdir()
    (old / "sitecustomize.py").write_text("import platform; platform.python_version = lambda: '3.9.0'")
    nodes.start_worker("old", old)
    publish = (
        f"import starling; client = starling.Client({nodes.address!r}, secret_file={str(nodes.secret)!r});"
        "starling.wait(future := client.submit(bytes, 100_000)); client.publish_dataset(zeros=future)"
    )
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(old), str(Path(starling.__file__).parent.parent)])}
    subprocess.run([sys.executable, "-c", publish], env=environment, check=True, timeout=TIMEOUT_SECONDS)
    with nodes.client() as client:
        starling.wait(future := client.get_dataset("zeros"))
        nodes.kill("old")
        in_background(future.result)
        stall_warnings.wait_for("has no worker", "starling --join")
        nodes.start_worker("new")
        stall_warnings.wait_for("the task bytes cannot start", "new does not run python3.9")
