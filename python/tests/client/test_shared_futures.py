"""Futures in queues and variables."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, Event, Queue, StarlingError, Variable, get_client, wait


def shares(client: Client) -> int:
    return len(client._session.rpc("data_sets"))


def test_a_pending_future_goes_through_a_task_and_back(client: Client) -> None:
    there, back, event = Queue(client=client), Queue(client=client), Event(client=client)
    there.put({"future": client.submit(lambda: event.wait() and 7)})
    client.submit(lambda: back.put(there.get()["future"])).result(TIMEOUT_SECONDS)
    future = back.get()
    assert not future.done()
    event.set()
    assert client.submit(lambda it: it + 1, future).result(TIMEOUT_SECONDS) == 8
    del future
    until(lambda: shares(client) == 0)


def test_a_reader_keeps_the_future_of_a_variable_that_is_replaced(client: Client) -> None:
    variable = Variable(client=client)
    client.submit(lambda: variable.set(get_client().submit(bytes, 100_000))).result()
    future = variable.get()
    variable.set(client.scatter(2))
    assert variable.get().result() == 2
    variable.set("plain")
    until(lambda: shares(client) == 1)
    assert client.submit(len, future).result(TIMEOUT_SECONDS) == 100_000
    assert client.list_datasets() == ()
    del future
    until(lambda: shares(client) == 0)


def test_a_failed_future_brings_its_error_and_a_full_queue_keeps_nothing(client: Client) -> None:
    queue, failed = Queue(client=client, maxsize=1), client.submit(divmod, 1, 0)
    wait(failed)
    queue.put(failed)
    with pytest.raises(TimeoutError):
        queue.put(failed, timeout=0)

    def error_of_next() -> Any:
        return type(queue.get().exception())

    assert client.submit(error_of_next).result(TIMEOUT_SECONDS) is ZeroDivisionError
    until(lambda: shares(client) == 0)


def test_a_batch_returns_n_values_or_all(client: Client) -> None:
    queue = Queue(client=client)
    for value in (1, None, client.submit(abs, -3)):
        queue.put(value)
    assert [client.gather(queue.get(batch=size)) for size in (2, True, True)] == [[1, None], [3], []]


def test_a_refused_or_unsent_write_keeps_nothing(client: Client) -> None:
    queue: Any = Queue(client=client, maxsize=1)
    future = client.submit(abs, -1)
    for write in (queue.put, Variable(client=client).set):
        with pytest.raises(StarlingError):
            write([future, bytes(2**20)])
    queue.put("first")

    async def cancel_puts() -> None:
        asyncio.ensure_future(queue.put(future)).cancel()

    client.sync(cancel_puts)
    until(lambda: shares(client) == 0)
    assert queue.get(batch=True) == ["first"]
