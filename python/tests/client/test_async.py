"""The asynchronous client."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, Lock, Queue, as_completed, wait

pytestmark = pytest.mark.slow


def run_with_client(scenario: Callable[[Any], Awaitable[Any]]) -> Any:
    async def run() -> Any:
        async with Client(n_workers=1, threads_per_worker=1, asynchronous=True) as client:
            return await scenario(client)

    return asyncio.run(run())


@pytest.mark.base
def test_results_are_awaited() -> None:
    async def scenario(client: Any) -> Any:
        return await client.gather([client.submit(abs, -1), client.submit(abs, -2)]), await client.submit(abs, -3)

    assert run_with_client(scenario) == ([1, 2], 3)


def test_exceptions_are_awaited() -> None:
    async def scenario(client: Any) -> Any:
        return await client.submit(divmod, 1, 0).exception()

    assert isinstance(run_with_client(scenario), ZeroDivisionError)


def test_future_completion_is_awaitable() -> None:
    async def scenario(client: Any) -> Any:
        futures = client.map(abs, [-1, -2, -3])
        await wait(futures)
        return sorted([result async for _, result in as_completed(futures, with_results=True)])

    assert run_with_client(scenario) == [1, 2, 3]


def test_a_graph_is_awaited() -> None:
    async def scenario(client: Any) -> Any:
        return await client.get({"x": (abs, -4)}, "x")

    assert run_with_client(scenario) == 4


def test_dask_shuffles_by_tasks() -> None:
    async def scenario(client: Any) -> Any:
        return pytest.importorskip("dask.utils").get_default_shuffle_method()

    assert run_with_client(scenario) == "tasks"


def test_result_times_out() -> None:
    async def scenario(client: Any) -> Any:
        future = client.submit(time.sleep, 600)
        try:
            return await future.result(timeout=0.01)
        except TimeoutError:
            return await future.cancel()

    assert run_with_client(scenario) is None


def test_using_an_unawaited_client_raises() -> None:
    with pytest.raises(RuntimeError, match="await Client"):
        Client(asynchronous=True).submit(abs, 1)


def test_a_plain_with_is_rejected() -> None:
    with pytest.raises(TypeError, match="async with"), Client(asynchronous=True):
        pass


def test_empty_inputs_are_awaitable() -> None:
    async def scenario(client: Any) -> Any:
        return await wait([])

    assert run_with_client(scenario) == (set(), set())


def test_a_future_is_still_yielded_after_a_cancelled_wait() -> None:
    async def scenario(client: Any) -> Any:
        completions = as_completed([client.submit(time.sleep, 1)])
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(anext(completions), 0.01)
        return len([future async for future in completions])

    assert run_with_client(scenario) == 1


def test_many_waits_do_not_block_other_requests() -> None:
    async def scenario(client: Any) -> Any:
        endless = client.submit(time.sleep, 600)
        waits = asyncio.gather(*(each([endless]) for each in [client.gather, wait] * 40), return_exceptions=True)
        await asyncio.sleep(0)
        threads = await asyncio.wait_for(client.nthreads(), TIMEOUT_SECONDS)
        await endless.cancel()
        return len(threads), len(await waits)

    assert run_with_client(scenario) == (1, 80)


def test_locks_and_shared_values_are_awaited() -> None:
    async def scenario(client: Any) -> Any:
        lock: Any = await Lock("awaited")
        queue: Any = Queue("awaited")
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(queue.get(), 0.01)
        async with lock:
            await queue.put(7)
            return await lock.acquire(timeout=0.01), await queue.get(TIMEOUT_SECONDS)

    assert run_with_client(scenario) == (False, 7)


def test_another_thread_waits_for_a_lock_by_itself() -> None:
    async def scenario(client: Any) -> Any:
        return [await asyncio.to_thread(Lock("threads").acquire, timeout=limit) for limit in (TIMEOUT_SECONDS, 0.01)]

    assert run_with_client(scenario) == [True, False]


def test_gather_reports_a_failure_while_other_tasks_run() -> None:
    async def scenario(client: Any) -> Any:
        never = client.submit(abs, 1, resources={"missing": 1})
        with pytest.raises(ZeroDivisionError):
            await asyncio.wait_for(client.gather([never, client.submit(divmod, 1, 0)]), TIMEOUT_SECONDS)
        return never.status

    assert run_with_client(scenario) == "pending"


def test_methods_block_in_a_thread_without_an_event_loop() -> None:
    def endpoint(client: Any) -> Any:
        future = client.submit(abs, client.scatter(-7))
        return future.result(), client.gather([future]), len(wait(future).done)

    async def on_second_loop(client: Any) -> Any:
        return await client.submit(abs, -8).result()

    async def scenario(client: Any) -> Any:
        return await asyncio.to_thread(endpoint, client), await asyncio.to_thread(asyncio.run, on_second_loop(client))

    assert run_with_client(scenario) == ((7, [7], 1), 8)


def test_methods_are_awaitable_while_the_loop_is_stopped() -> None:
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        client: Any = loop.run_until_complete(Client(n_workers=1, threads_per_worker=1, asynchronous=True))
        try:
            assert loop.run_until_complete(client.submit(abs, -7).result()) == 7
        finally:
            loop.run_until_complete(client.close())
