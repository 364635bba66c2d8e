"""Python actors."""

from __future__ import annotations

import asyncio
import os
import signal
import sqlite3
import threading
from typing import Any

import numpy as np
import pytest
from dask.delayed import delayed
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, is_running, until

from starling import (
    Actor,
    ActorRestarted,
    Client,
    KilledWorker,
    StarlingError,
    Variable,
    as_completed,
    get_client,
    get_worker,
)

pytestmark = pytest.mark.own_cluster


class Counter:
    def __init__(self, total: int = 0, other: Any = None) -> None:
        self.total, self.other = int(total), other
        self.process, self.worker = os.getpid(), get_worker().name
        self.opened, self.database = asyncio.Event(), sqlite3.connect(":memory:")

    def add(self, number: int = 1) -> int:
        self.total += number
        return self.total

    def apply(self, function: Any, *args: Any) -> Any:
        return function(self, *args)

    async def wait(self) -> str:
        await self.opened.wait()
        return "open"

    async def open(self) -> None:
        self.opened.set()

    async def add_to_other(self) -> Any:
        return await self.other.add(), await self.other.total


@pytest.fixture(scope="module")
def counter(client: Client) -> Any:
    return client.submit(Counter, client.submit(abs, -10), actor=True).result()


def test_calls_run_in_order_beyond_the_outstanding_call_limit(counter: Actor) -> None:
    first = counter.total + 1
    calls = [counter.add() for _ in range(5000)]
    assert [call.result(TIMEOUT_SECONDS) for call in calls] == list(range(first, first + 5000))


def test_methods_run_on_the_thread_of_the_constructor(counter: Actor) -> None:
    assert counter.apply(lambda it: it.database.execute("select 7").fetchone()).result() == (7,)


def test_errors_reach_the_caller_and_leave_the_actor_alone(counter: Actor) -> None:
    total = counter.total
    with pytest.raises(TypeError, match="unsupported operand"):
        counter.add("one").result()
    with pytest.raises(TypeError, match="cannot be sent"):
        counter.apply(lambda it: it.database).result()
    assert not hasattr(counter, "nothing")
    assert counter.total == total


def test_values_may_be_larger_than_a_message(counter: Actor) -> None:
    numbers = np.arange(2_200_000)
    assert np.array_equal(counter.apply(lambda _, array: array + 1, numbers).result(), numbers + 1)


def test_coroutines_overlap(counter: Actor) -> None:
    waiting = [counter.wait() for _ in range(3)]
    with pytest.raises(TimeoutError):
        waiting[0].result(0)
    counter.open()
    assert [result for _, result in as_completed(waiting, with_results=True, timeout=TIMEOUT_SECONDS)] == ["open"] * 3


def test_tasks_and_actors_use_each_other(client: Client, counter: Actor) -> None:
    first = counter.total + 1
    totals = client.gather(client.map(lambda it: it.add().result(), [counter] * 20, pure=False))
    assert sorted(totals) == list(range(first, first + 20))
    assert counter.apply(lambda _, itself: itself.add(0).result(), counter).result(TIMEOUT_SECONDS) == first + 19
    assert counter.apply(lambda _: get_client().submit(abs, -3).result()).result(TIMEOUT_SECONDS) == 3
    variable = Variable(client=client)
    variable.set(counter)
    assert client.submit(lambda: variable.get().total).result() == first + 19


def test_actors_end_with_their_last_handle(client: Client) -> None:
    outer = client.submit(Counter, other=client.submit(Counter, 4, actor=True), actor=True).result()
    assert outer.add_to_other().result() == (5, 5)
    processes = [outer.process, outer.other.process]
    del outer
    until(lambda: not any(map(is_running, processes)))


def test_a_graph_may_have_actors(client: Client) -> None:
    counter = delayed(Counter)(5)
    total = delayed(sum)([delayed(lambda it: it.add().result())(counter) for _ in range(2)])
    assert client.compute(total, actors=counter, optimize_graph=False).result() == 13


def add_to(counter: Any) -> int:
    return counter.add().result()


def test_an_actor_is_lost_with_its_process(client: Client) -> None:
    (future,) = client.map(Counter, [7], [bytes(2**21)], actor=True)
    counter = future.result()
    counter.add()
    with pytest.raises(KilledWorker, match="perhaps after it had run"):
        counter.apply(lambda _: os._exit(1)).result(TIMEOUT_SECONDS)
    for use in (lambda: counter.total, lambda: counter.add().result(TIMEOUT_SECONDS)):
        with pytest.raises(KilledWorker, match="its state is lost"):
            use()
    for argument in (counter, future):
        with pytest.raises(StarlingError, match="its state is lost"):
            client.submit(add_to, argument).result(TIMEOUT_SECONDS)
    future.cancel()
    with pytest.raises(RuntimeError, match="is gone"):
        counter.add()


def test_a_lost_actor_can_be_submitted_again_under_its_key(client: Client) -> None:
    lost = client.submit(Counter, 7, actor=True, key="tally").result()
    lost.add()
    assert client.submit(Counter, 7, actor=True, key="tally").result().total == 8
    with pytest.raises(KilledWorker):
        lost.apply(lambda _: os._exit(1)).result(TIMEOUT_SECONDS)
    assert client.submit(Counter, 7, actor=True, key="tally").result(TIMEOUT_SECONDS).total == 7
    with pytest.raises(KilledWorker, match="its state is lost"):
        _ = lost.total


def test_each_handle_of_a_restarted_actor_raises_once(client: Client) -> None:
    first = client.start_actor("restarted", Counter, 7)
    second, careless = client.get_actor("restarted"), client.get_actor("restarted")
    first.add().result()
    with pytest.raises(KilledWorker):
        first.apply(lambda _: os._exit(1)).result(TIMEOUT_SECONDS)
    with pytest.raises(ActorRestarted):
        first.add().result(TIMEOUT_SECONDS)
    with pytest.raises(ActorRestarted):
        _ = second.total
    # A program that never looks at its calls gets the error from the next one.
    careless.add()
    until(lambda: careless._failed_call)
    with pytest.raises(ActorRestarted):
        careless.add()
    assert [add_to(handle) for handle in (first, second, careless)] == [8, 9, 10]
    client.stop_actor("restarted")


def test_a_name_has_one_actor_and_is_free_after_a_failure(client: Client) -> None:
    with pytest.raises(ValueError, match="invalid literal"):
        client.start_actor("hits", Counter, "none")
    counter = client.start_actor("hits", Counter)
    process = counter.process
    with pytest.raises(KeyError, match="exists already"):
        client.start_actor("hits", Counter)
    assert client.list_datasets() == ()
    client.stop_actor("hits")
    until(lambda: not is_running(process))
    with pytest.raises(KilledWorker, match="was stopped"):
        counter.add().result(TIMEOUT_SECONDS)
    with pytest.raises(KeyError, match="no actor"):
        client.get_actor("hits")


def test_an_asynchronous_client_awaits_calls_and_attributes(client: Client) -> None:
    async def main() -> Any:
        other: Any = Client(client.cluster, asynchronous=True, set_as_default=False)
        async with other:
            counter = await other.submit(Counter, actor=True)
            return await counter.add(2), await counter.total

    assert asyncio.run(main()) == (2, 2)


def test_a_named_actor_survives_its_client_the_scheduler_and_its_worker(nodes: Nodes) -> None:
    for name in "abc":
        nodes.start_worker(name)
    with nodes.client() as client:
        client.wait_for_workers(3)
        client.start_actor("hits", Counter, 5, workers="b", allow_other_workers=True).add().result()
    assert "hits" in nodes.run("actors")
    nodes.kill("scheduler")
    nodes.start_scheduler()
    with nodes.client() as client:
        client.wait_for_workers(3)
        counter = client.get_actor("hits")
        assert (counter.total, counter.worker) == (6, "b")
        lock = client.submit(threading.Lock, workers="b", allow_other_workers=True)
        assert client.submit(lambda it: it.acquire(), lock).result()
        client.retire_workers(["b"])
        nodes.processes["b"].wait(TIMEOUT_SECONDS)
        with pytest.raises(ActorRestarted):
            counter.add(2).result(TIMEOUT_SECONDS)
        assert counter.add(2).result(TIMEOUT_SECONDS) == 7
        assert not client.submit(lambda it: it.locked(), lock).result(TIMEOUT_SECONDS)
        nodes.kill(counter.worker)
        until(lambda: len(client.nthreads()) == 1)
        with pytest.raises(ActorRestarted):
            _ = counter.total
        assert counter.total == 5
    assert '"restarts":2' in nodes.run("actors", "--output", "json")


def test_an_actor_that_dies_without_a_leader_gets_its_name_back(nodes: Nodes) -> None:
    nodes.start_worker("a")
    log = nodes.folder / "a.log"
    with nodes.client() as client:
        counter = client.start_actor("hits", Counter)
        process = counter.process
        nodes.kill("scheduler")
        until(lambda: "its actors stop answering" in log.read_text())
        calls = [counter.add() for _ in range(10)]
        os.kill(process, signal.SIGKILL)
        until(lambda: "a Python actor has ended" in log.read_text())
        nodes.start_scheduler()
        for call in calls:
            with pytest.raises(ActorRestarted):
                call.result(TIMEOUT_SECONDS)
        assert counter.add().result(TIMEOUT_SECONDS) == 1
