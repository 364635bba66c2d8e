"""`Client.debug` takes the failure that the program has just got, or says that it cannot."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask
import numpy as np
import pytest
from interrupts import interrupted_when
from waiting import until

from starling import Client, ClusterLost, Future, TaskTimeout, as_completed, wait
from starling._client.debug import debug_call
from starling._core import seen_failures

pytestmark = pytest.mark.own_cluster


def upload() -> None:
    raise OSError("the earlier failure")


def parse(name: Any, seconds: float = 0) -> None:
    time.sleep(seconds)
    raise KeyError(name if isinstance(name, str) else len(name))


@pytest.fixture(autouse=True)
def earlier_failure(client: Client) -> Iterator[None]:
    with pytest.raises(OSError, match="earlier"):
        dask.delayed(upload)().compute(scheduler=client)
    with client.as_current():
        yield


async def awaited(awaitable: Any) -> Any:
    return await awaitable


def poll_status(client: Client) -> None:
    future = client.submit(parse, "b")
    until(lambda: future.status == "error")


WAYS: dict[str, Callable[[Client], object]] = {
    "gather": lambda client: client.gather(client.map(parse, ["b"])),
    "gather of a dependent": lambda client: client.gather([client.submit(str, client.submit(parse, "b"))]),
    "skipped": lambda client: client.gather(client.map(parse, ["b"]), errors="skip"),
    "result": lambda client: client.submit(parse, "b").result(),
    "exception": lambda client: client.submit(parse, "b").exception(),
    "wait": lambda client: wait(client.submit(parse, "b")),
    "status": poll_status,
    "as_completed": lambda client: list(as_completed(client.map(parse, ["b"]))),
    "with_results": lambda client: list(as_completed(client.map(parse, ["b"]), with_results=True)),
    "await": lambda client: asyncio.run(awaited(client.gather(client.map(parse, ["b"]), asynchronous=True))),
    "compute": lambda client: client.compute(dask.delayed(parse)("b"), sync=True),
    "executor": lambda client: client.get_executor().submit(parse, "b").result(),
}


@pytest.mark.parametrize("way", WAYS)
def test_debug_takes_a_failure_however_it_has_come(client: Client, way: str) -> None:
    with contextlib.suppress(KeyError):
        WAYS[way](client)
    gc.collect()
    for _ in range(2):
        with pytest.raises(KeyError, match="b"):
            client.debug()


OTHER_ERRORS: dict[str, Callable[[Client], object]] = {
    "run": lambda client: client.run(parse, "b"),
    "timeout of a wait": lambda client: client.submit(abs, 1, resources={"absent": 1}).result(timeout=0.01),
    "pickling": lambda client: client.submit(abs, threading.Lock()),
    "pickling in a graph": lambda client: dask.delayed(abs)(threading.Lock()).compute(),
    "result that cannot be sent": lambda client: client.submit(threading.Lock).result(),
}


@pytest.mark.parametrize("way", OTHER_ERRORS)
def test_debug_refuses_after_another_error(client: Client, way: str) -> None:
    with pytest.raises((KeyError, TimeoutError, TypeError)):
        OTHER_ERRORS[way](client)
    with pytest.raises(ValueError, match="cannot be debugged"):
        client.debug()


def test_debug_refuses_after_ctrl_c(client: Client) -> None:
    with interrupted_when(lambda: True):
        client.submit(abs, 1, resources={"absent": 1}).result()
    with pytest.raises(ValueError, match="it was an interrupt"):
        client.debug()


def test_debug_takes_a_task_that_has_timed_out(client: Client) -> None:
    def hang_on_worker(caller: int) -> str:
        time.sleep(0 if os.getpid() == caller else 600)
        return "called here"

    with pytest.raises(TaskTimeout):
        client.submit(hang_on_worker, os.getpid(), task_timeout=0.2).result()
    assert client.debug() == "called here"


def test_debug_takes_the_exception_that_is_raised_among_several(client: Client) -> None:
    errors = [future.exception() for future in client.map(parse, ["first", "second"])]
    try:
        raise errors[0]
    except KeyError:
        with pytest.raises(KeyError, match="first"):
            client.debug()


def test_a_failure_that_nobody_has_asked_for_does_not_count(client: Client) -> None:
    with client.get_executor() as executor:
        seen, _unseen = executor.submit(parse, "seen"), executor.submit(parse, "unseen", 0.3)
        seen.exception()
    with pytest.raises(KeyError, match="'seen'"):
        client.debug()


def test_only_the_last_failure_keeps_its_inputs(client: Client) -> None:
    inputs = []
    for length in (200_000, 300_000):
        scattered = client.scatter(np.ones(length))
        inputs.append(weakref.ref(scattered._task))
        with contextlib.suppress(KeyError):
            client.gather(client.map(parse, [scattered]))
    del scattered
    gc.collect()
    assert [reference() is not None for reference in inputs] == [False, True]
    with pytest.raises(KeyError, match="300000"):
        client.debug()


def test_earlier_failed_futures_keep_no_inputs(client: Client) -> None:
    scattered = client.scatter([np.ones(length) for length in (10, 20, 30)])
    inputs = [weakref.ref(future._task) for future in scattered]
    failed = []
    while scattered:
        failed.append(client.submit(parse, scattered.pop(0)))
        failed[-1].exception()
    failed[-1].exception()
    gc.collect()
    assert [reference() is not None for reference in inputs] == [False, False, True]
    with pytest.raises(KeyError, match="30"):
        client.debug()


def test_a_large_argument_is_kept_for_the_last_failure(client: Client) -> None:
    with contextlib.suppress(KeyError):
        client.gather(client.map(parse, [np.ones(400_000)]))
    with pytest.raises(KeyError, match="400000"):
        client.debug()


def test_the_last_failure_does_not_keep_its_call_from_running_again(client: Client, tmp_path: Path) -> None:
    with contextlib.suppress(FileNotFoundError):
        client.gather(client.map(Path.read_text, [tmp_path / "late"]))
    (tmp_path / "late").write_text("there")
    assert client.gather(client.map(Path.read_text, [tmp_path / "late"])) == ["there"]


def parse_after(gate: Path) -> None:
    until(gate.exists)
    raise KeyError("late")


def failed_upload(client: Client, folder: Path) -> Future:
    """The dependent of a read that fails once. The program has got its error."""
    text = client.submit(Path.read_text, folder / "input")
    uploaded = client.submit(Path.write_text, folder / "output", text)
    with pytest.raises(FileNotFoundError):
        uploaded.result()
    (folder / "input").write_text("there")
    return uploaded


def test_debug_never_calls_the_dependent_of_a_failure_after_a_retry(client: Client, tmp_path: Path) -> None:
    uploaded = failed_upload(client, tmp_path)
    uploaded.retry()
    uploaded.result()
    (tmp_path / "output").unlink()
    with pytest.raises(ValueError, match="retried"):
        client.debug()
    assert not (tmp_path / "output").exists()


def test_the_companion_keeps_the_cause_of_a_failure_after_a_retry(client: Client, tmp_path: Path) -> None:
    uploaded = failed_upload(client, tmp_path)
    failed = seen_failures.FailedCall.of(uploaded._task)
    uploaded.retry()
    uploaded.result()
    (tmp_path / "output").unlink()
    with contextlib.suppress(ValueError):
        assert debug_call(client._session, failed, force=False) == "there"
    assert not (tmp_path / "output").exists()


def test_debug_takes_a_failure_after_the_retry_of_another(client: Client) -> None:
    retried, kept = client.map(parse, ["retried", "kept"])
    wait([retried, kept])
    retried.retry()
    kept.exception()
    with pytest.raises(KeyError, match="kept"):
        client.debug()


def test_debug_takes_the_exception_that_the_prompt_shows(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    shown, other = client.map(parse, ["shown", "other"])

    def run_cell() -> None:
        try:
            shown.result()
        finally:
            other.exception()

    with pytest.raises(KeyError) as raised:
        run_cell()
    for _ in range(2):
        monkeypatch.setattr(sys, "last_value", raised.value, raising=False)
        with pytest.raises(KeyError, match="shown") as raised:
            client.debug()


def test_debug_refuses_a_raised_exception_that_it_has_forgotten(client: Client) -> None:
    first, second = client.map(parse, ["forgotten", "repeated"])
    error = first.exception()
    for _ in range(seen_failures._REMEMBERED_MAX):
        second.exception()
    try:
        raise error
    except KeyError:
        with pytest.raises(ValueError, match="does not know which task"):
            client.debug()


@pytest.mark.parametrize("is_retried", [False, True])
def test_a_status_counts_if_its_failure_is_the_later_one(client: Client, tmp_path: Path, is_retried: bool) -> None:
    gate = tmp_path / "gate"
    slow = client.submit(parse_after, gate)
    if is_retried:
        gate.touch()
        slow.exception()
        gate.unlink()
        slow.retry()
    client.submit(upload, pure=False).exception()
    gate.touch()
    until(lambda: slow.status == "error")
    with pytest.raises(KeyError, match="late"):
        client.debug()


def test_the_status_of_an_old_failure_does_not_count_after_ctrl_c(client: Client) -> None:
    old = client.submit(parse, "old")
    until(old.done)
    with interrupted_when(lambda: True):
        client.submit(abs, 1, resources={"absent": 1}).result()
    assert "error" in repr(old)
    with pytest.raises(ValueError, match="it was an interrupt"):
        client.debug()


def test_debug_refuses_after_a_cluster_is_lost(client: Client) -> None:
    with Client(n_workers=0, dashboard_address=None, set_as_default=False) as other:
        pending = other.submit(abs, 1)
        other.cluster._companion._process.kill()
        with pytest.raises(ClusterLost):
            pending.result()
        with pytest.raises(ValueError, match="has lost its cluster"):
            other.debug()
        with pytest.raises(ValueError, match="cannot be debugged"):
            client.debug()


def test_closing_another_client_keeps_the_failure(client: Client) -> None:
    Client(n_workers=0, dashboard_address=None, set_as_default=False).close()
    with pytest.raises(OSError, match="earlier"):
        client.debug()


def test_a_closed_client_keeps_neither_graph_nor_inputs() -> None:
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, set_as_default=False) as other:
        scattered = other.scatter(np.ones(10))
        reference = weakref.ref(scattered._task)
        other.submit(parse, scattered).exception()
    del scattered
    gc.collect()
    assert reference() is None
    assert seen_failures.find_latest().target == seen_failures.CLOSED
