"""`Client.debug` takes the failure that the program has just got, or says that it cannot."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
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

from starling import Client, TaskTimeout, as_completed, wait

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
