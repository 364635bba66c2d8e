"""Futures that outlive their dataset, or that reach another client."""

from __future__ import annotations

import asyncio
import concurrent.futures
import time
from collections.abc import Iterator

import pytest
from waiting import until

from starling import Client, Event, Lock, Queue, StarlingError, Variable, default_client, wait
from starling._core import shares
from starling._protocol.call_format import StandIn
from starling.datasets import Datasets, dump_with_futures

SIZE = 100_000
"""Too large for a result to arrive with its completion."""


@pytest.fixture(scope="module")
def other(client: Client) -> Iterator[Client]:
    with Client(client.scheduler.address, set_as_default=False) as other:
        yield other


def slow_bytes(size: int) -> bytes:
    time.sleep(0.2)
    return bytes(size)


@pytest.fixture
def _without_shares(monkeypatch: pytest.MonkeyPatch) -> None:
    """Publishes as earlier releases do."""

    def publish(self: Datasets, name: str, value: object, override: bool) -> None:
        pieces, outputs = dump_with_futures(value, self._session, first=1)
        tasks = [self._session.scatter(name, pieces, b'{"durable": true}', is_listed=False), *outputs]
        self._session.rpc("publish", name=name, tasks=[task.number for task in tasks])

    monkeypatch.setattr(Datasets, "publish", publish)


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, True])
def test_futures_outlive_their_dataset_and_its_publisher(client: Client, other: Client, is_replaced: bool) -> None:
    event = Event(client=client)
    with Client(client.scheduler.address, set_as_default=False) as publisher:
        pending = publisher.submit(lambda: event.wait() and bytes(SIZE))
        publisher.publish_dataset(parts=[pending, publisher.scatter(bytes(SIZE + 1))])
    parts = other.get_dataset("parts")
    if is_replaced:
        client.publish_dataset(parts=client.submit(abs, -1), override=True)
        assert other.get_dataset("parts").result() == 1
    client.unpublish_dataset("parts")
    event.set()
    assert other.gather(other.map(len, parts)) == list(map(len, other.gather(parts))) == [SIZE, SIZE + 1]
    del parts
    until(lambda: not client._session.rpc("data_sets"))


def test_unpublishing_frees_unused_results_at_once(client: Client) -> None:
    client.publish_dataset(first=client.submit(abs, -1), second=client.submit(abs, -2))
    # An earlier release knows nothing of the dataset's share.
    client._session.rpc("unpublish", name="first")
    assert client._session.rpc("data_sets") != ["second"]
    client.unpublish_dataset("second")
    assert client._session.rpc("data_sets") == []


@pytest.mark.slow
@pytest.mark.usefixtures("_without_shares")
def test_unpublishing_copies_the_results_of_a_dataset_without_a_share(client: Client, other: Client) -> None:
    client.publish_dataset(parts=[client.submit(slow_bytes, SIZE), client.scatter(bytes(SIZE + 1))])
    parts = other.get_dataset("parts")
    other.unpublish_dataset("parts")
    assert client.list_datasets() == ()
    assert other.gather(other.map(len, parts)) == list(map(len, other.gather(parts))) == [SIZE, SIZE + 1]
    del parts
    until(lambda: not client._session.rpc("data_sets"))


@pytest.mark.slow
@pytest.mark.usefixtures("_without_shares")
def test_a_reader_copies_the_results_of_a_dataset_without_a_share(client: Client, other: Client) -> None:
    event = Event(client=client)
    with Client(client.scheduler.address, set_as_default=False) as publisher:
        wait(finished := publisher.submit(bytes, SIZE + 1))
        waiting = publisher.submit(lambda: event.wait() and bytes(SIZE))
        publisher.publish_dataset(parts=[waiting, finished, publisher.submit(int, waiting)])
    *parts, failing = other.get_dataset("parts")
    event.set()
    assert type(failing.exception()) is ValueError
    until(lambda: other._session.tasks_from("parts") == [failing._task])
    client.unpublish_dataset("parts")
    assert other.gather(other.map(len, parts)) == list(map(len, other.gather(parts))) == [SIZE, SIZE + 1]
    del parts
    until(lambda: not client._session.rpc("data_sets"))


@pytest.mark.usefixtures("_without_shares")
def test_unpublishing_does_not_wait_forever(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shares, "_RETAIN_SECONDS", 0.01)
    client.publish_dataset(stuck=client.submit(abs, -1, pure=False, resources={"missing": 1}))
    future = client.get_dataset("stuck")
    with pytest.warns(UserWarning, match="may lose their results"):
        client.unpublish_dataset("stuck")
    until(future.cancelled)


@pytest.mark.slow
def test_a_call_takes_futures_of_another_client(client: Client, other: Client) -> None:
    event = Event(client=client)
    mine, theirs = other.submit(abs, -1, key="x"), client.submit(lambda: event.wait() and 20, key="x")
    total = other.submit(sum, [mine, theirs])
    del theirs
    event.set()
    assert total.result() == 21
    assert other.gather(other.map(str, client.map(abs, [-3, -4]))) == ["3", "4"]
    with pytest.raises(StarlingError, match="raised ZeroDivisionError"):
        other.submit(str, client.submit(divmod, 1, 0)).result()


@pytest.mark.slow
def test_a_future_of_another_cluster_is_refused(client: Client) -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as foreign:
        future = foreign.submit(abs, -1)
        with pytest.raises(concurrent.futures.CancelledError, match="another cluster"):
            client.submit(str, future)
    with pytest.raises(ValueError, match="which is closed"):
        client.submit(str, future)


@pytest.mark.slow
def test_a_shared_future_knows_its_status(client: Client, other: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shares, "_STATUS_SECONDS", 60)
    wait(futures := [client.submit(abs, -7), client.submit(divmod, 7, 0)])
    Variable("status", client).set(futures)
    assert [future.status for future in Variable("status", other).get()] == ["finished", "error"]
    Variable("status", client).delete()


def test_cancellation_reaches_a_chain_of_later_calls(client: Client) -> None:
    wait(future := client.submit(abs, -8))
    future.cancel()
    assert client.submit(len, client.submit(str, future)).cancelled()


def test_a_dask_program_gets_the_conventions_of_dask(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Client(client.cluster, asynchronous=True) as c:
            c.datasets["number"] = 1
            assert c.datasets["number"] == 1
            with client.as_current():
                assert default_client() is c
            monkeypatch.setattr(StandIn, "is_used", True)
            with client.as_current():
                assert default_client() is client
            assert await c.datasets["number"] == 1
            with pytest.raises(TypeError, match="unpublish_dataset"):
                del c.datasets["number"]
            await c.unpublish_dataset("number")
            assert await c.get({"w": (abs, -1)}, "w", sync=False) == 1
            assert await c.gather(c.get({"y": (abs, -2)}, ["y"], sync=False)) == [2]
            async with Lock() as lock:
                assert await lock.locked() is True
            await (future := c.submit(abs, -9)).cancel()
            with pytest.raises(concurrent.futures.CancelledError, match="cannot be shared"):
                await Queue().put(future)

    asyncio.run(main())
