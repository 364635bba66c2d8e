"""What a task knows of itself, and how it ends: its key, `Reschedule`, cancellation and `KilledWorker`."""

from __future__ import annotations

import collections
import os
import time
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import numpy as np
import pytest
from waiting import is_running, until

from starling import Client, KilledWorker, Reschedule, get_worker, wait
from starling._distributed.utils import thread_state
from starling._protocol import task_keys

pytestmark = [pytest.mark.full_program, pytest.mark.own_cluster]


def own_key(*args: Any) -> Any:
    assert thread_state.key == get_worker().get_current_task()
    return thread_state.key


def test_a_task_knows_its_key(client: Client) -> None:
    arguments = [1, np.ones(10), np.ones(100_000), bytes(100_000), bytes(2_000_000), client.submit(abs, 1)]
    futures = [client.submit(own_key, argument) for argument in arguments]
    futures += [client.submit(own_key, key=key) for key in ("clé", ("tuple", 1))]
    futures += [client.submit(own_key, 2, workers="worker-0"), client.submit(own_key, 3, task_timeout=600)]
    futures += [*client.map(own_key, range(10, 200)), *client.map(own_key, range(40), pure=False, key="é")]
    assert client.gather(futures) == [future.key for future in futures]
    assert client.compute(dask.delayed(own_key)(dask_key_name="named")).result() == "named"
    assert not hasattr(thread_state, "key")
    assert not any(client.run(lambda: hasattr(thread_state, "key")).values())


def test_a_key_arrives_without_its_classes(client: Client) -> None:
    class Name(str):
        pass

    keys = [Name("local"), collections.namedtuple("Key", "name index")("fields", 1), ("numpy", np.int64(1))]
    found = client.gather([client.submit(own_key, key=key) for key in keys])
    assert repr(found) == "['local', ('fields', 1), ('numpy', 1)]"


def test_a_call_is_decoded_once_for_all_samples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(task_keys.calls_by_thread, 0, task_keys.with_key([b"pickle."], "a", b"", is_observed=False))
    assert task_keys.running_keys(0) == ("a", "a")
    monkeypatch.setattr(task_keys, "key_and_options", None)
    assert task_keys.running_keys(0) == ("a", "a")


def test_an_exception_without_a_module_does_not_end_the_process(client: Client) -> None:
    def fail() -> None:
        raise type("Generated", (ValueError,), {"__module__": None})("no module")

    assert "no module" in str(client.submit(fail).exception())


def test_each_step_of_a_fused_task_has_its_own_key(client: Client) -> None:
    graph = {("first", 0): (own_key,), ("second", 0): (lambda first: (first, own_key()), ("first", 0))}
    assert client.get(graph, ("second", 0)) == (("first", 0), ("second", 0))


def test_an_observed_call_keeps_its_options() -> None:
    (call,) = task_keys.with_key([b"pickle."], ("a", 1), b'{"timeout_ms": 1}', is_observed=True)
    assert task_keys.observed_key(call) == ("a", 1)
    assert task_keys.key_and_options(call) == (("a", 1), b'{"timeout_ms": 1}')
    assert task_keys.key_and_options(b"pickle.") == (None, b"")


def test_a_killed_worker_names_the_task_that_has_killed_it(client: Client) -> None:
    killer = client.submit(os._exit, 1)
    key, dependent = killer.key, client.submit(str, killer)
    errors = [killer.exception(), dependent.exception()]
    assert [(isinstance(error, KilledWorker), error.task) for error in errors] == [(True, key)] * 2


def only_on(name: str, value: Any) -> Any:
    if get_worker().name != name:
        raise Reschedule
    return value


def test_a_rescheduled_task_moves_to_another_worker(client: Client) -> None:
    values = client.map(abs, range(20), workers="worker-0")
    assert client.gather(client.map(only_on, ["worker-1", "worker-0"] * 10, values)) == list(range(20))
    array = da.ones((4, 4), chunks=(1, 4))
    moved = array.map_blocks(lambda block: only_on("worker-1", block), meta=array._meta).rechunk((4, 1))
    assert client.compute(moved.sum()).result() == 16


def attempt(path: Path, outcomes: str) -> str:
    with path.open("a") as file:
        file.write(get_worker().name[-1])
    if outcome := {"r": Reschedule, "f": ValueError}.get(outcomes[len(path.read_text()) - 1]):
        raise outcome()
    return path.read_text()


def test_rescheduling_uses_no_retry_and_keeps_restrictions(client: Client, tmp_path: Path) -> None:
    assert len(client.submit(attempt, tmp_path / "a", "rrrrrfrr.", retries=1).result()) == 9
    assert client.submit(attempt, tmp_path / "b", "rrr.", workers="worker-1").result() == "1111"
    assert isinstance(client.submit(attempt, tmp_path / "c", "rf.").exception(), ValueError)
    assert not any("Reschedule" in line for log in client.get_worker_logs().values() for _, line in log)


def sleep_once_started(path: Path, seconds: float) -> None:
    path.write_text(str(os.getpid()))
    while not path.with_suffix(".cancelled").exists():
        time.sleep(0.005)
    time.sleep(seconds)


@pytest.mark.parametrize(("seconds", "survives"), [(0.1, True), (600, False)])
def test_a_stopped_call_has_a_grace_period(client: Client, tmp_path: Path, seconds: float, survives: bool) -> None:
    # On an overloaded machine, a short task may miss the period.
    for path in (tmp_path / str(number) for number in range(5)):
        future = client.submit(sleep_once_started, path, seconds, workers="worker-0")
        until(lambda path=path: path.exists() and path.read_text())
        future.cancel()
        client.stop_unneeded_calls()
        path.with_suffix(".cancelled").touch()
        wait(client.submit(abs, 0, workers="worker-0", pure=False))
        if is_running(int(path.read_text())) == survives:
            return
    pytest.fail(f"the process of a task of {seconds} s has always {'died' if survives else 'survived'}")
