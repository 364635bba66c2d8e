"""`client.loop` of a blocking client, and awaiting calls on it."""

from __future__ import annotations

import asyncio
import queue
import sys
import threading
from typing import Any

import dask
import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, FutureCancelledError, get_client, wait
from starling._core import event_loop

pytestmark = pytest.mark.own_cluster


def test_calls_are_awaited_on_the_loop_only(client: Any) -> None:
    async def work(number: int) -> Any:
        future = client.submit(abs, await client.scatter(number))
        await wait(future)
        return client.asynchronous, await future.result(), await client.gather([future]), len(await client.has_what())

    assert client.sync(work, -3) == (True, 3, [3], 2)
    assert not client.asynchronous


def test_a_single_call_is_awaited_in_any_loop(client: Any) -> None:
    async def work() -> Any:
        return await client.gather(await client.scatter([1, 2], asynchronous=True), asynchronous=True)

    assert asyncio.run(work()) == [1, 2]


def test_dask_persists_and_computes_on_the_loop(client: Client) -> None:
    (persisted,) = client.sync(dask.persist, dask.delayed(abs)(-2), scheduler=client)
    assert (len(client.futures_of(persisted)), client.sync(persisted.compute, scheduler=client)) == (1, 2)


def test_a_timeout_cancels_the_coroutine(client: Client) -> None:
    cancelled = threading.Event()

    async def endless() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    with pytest.raises(TimeoutError):
        client.sync(endless, callback_timeout="10 ms")
    assert cancelled.wait(TIMEOUT_SECONDS)


def test_the_loop_survives_an_exit_and_a_stop(client: Client) -> None:
    with pytest.raises(SystemExit):
        client.sync(sys.exit)
    client.sync(client.loop.asyncio_loop.stop)
    assert client.sync(asyncio.sleep, 0, "alive") == "alive"


def test_the_loop_refuses_to_wait_for_itself(client: Client) -> None:
    with pytest.raises(RuntimeError, match="await the call"):
        client.sync(lambda: client.sync(int, asynchronous=False))


def test_a_cancelled_task_keeps_its_exception(client: Client) -> None:
    never = client.submit(abs, 1, resources={"missing": 1})
    never.cancel()
    with pytest.raises(FutureCancelledError):
        client.sync(client.gather, never)


def test_callbacks_run_with_and_without_tornado(client: Client) -> None:
    seen: queue.Queue[Any] = queue.Queue()

    async def note(number: int) -> None:
        seen.put(await client.submit(abs, number))

    for loop in (client.loop, event_loop.PlainLoop(client.loop.asyncio_loop)):
        loop.add_callback(note, number=-1)
        assert seen.get(timeout=TIMEOUT_SECONDS) == 1


def test_a_task_yields_its_slot_while_its_coroutine_waits(client: Client) -> None:
    def outer(number: int) -> Any:
        return get_client().sync(get_client().submit, abs, number)

    assert client.gather(client.map(outer, range(-4, 0))) == [4, 3, 2, 1]


def test_a_subclass_may_be_asynchronous(client: Client) -> None:
    class Negating(Client):
        def submit(self, *args: Any) -> Any:
            return super().submit(int.__neg__, super().submit(*args))

    async def work() -> Any:
        async with Negating(client.cluster, asynchronous=True) as async_client:
            return await async_client.submit(abs, 5), async_client.loop.asyncio_loop is asyncio.get_running_loop()

    assert asyncio.run(work()) == (-5, True)
