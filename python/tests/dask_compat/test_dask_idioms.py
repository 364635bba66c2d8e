"""Calls that Dask programs make, with the results that Dask gives. `upstream/check` runs Dask's own tests of them."""

from __future__ import annotations

import asyncio
import pickle
import traceback
from pathlib import Path

import dask
import dask.array as da
import pytest
from waiting import until

from starling import Client, Event, Lock, Queue, Semaphore, Variable, futures_of
from starling._core import shared_names

NAMES = [0, 9.5, b"bytes", ("a", 1), ("a", ("b", None))]


@pytest.mark.parametrize("name", NAMES)
def test_a_name_need_not_be_a_string(client: Client, name: object) -> None:
    with Lock(name, client):
        assert not Lock(name, client).acquire(blocking=False)
        with Lock(repr(name), client) as other:
            assert other.locked()
    Queue(name, client).put(1)
    assert client.submit(Queue.get, Queue(name, client)).result() == 1
    client.publish_dataset({name: 1, repr(name): 2})
    assert client.list_datasets() == (name, repr(name))
    assert client.get_dataset([name, repr(name)]) == [1, 2]
    client.unpublish_dataset([name, repr(name)])
    assert client.list_datasets() == ()


def test_a_name_that_differs_between_processes_is_refused(client: Client) -> None:
    with pytest.raises(TypeError, match="cannot be a name"):
        Event(("a", object()), client).set()
    with pytest.raises(ValueError, match="reserved"):
        client.publish_dataset(1, name=shared_names.encode(1))


@pytest.mark.parametrize("text", ["", "(", "open('file')", "{[]}", "(" * 1000, "\0"])
def test_a_malformed_name_from_the_cluster_stays_text(text: str) -> None:
    assert shared_names.decode(shared_names.PREFIX + text) == shared_names.PREFIX + text


def test_a_primitive_without_a_client_says_so() -> None:
    event = pickle.loads(pickle.dumps(Event()))
    assert event.client is None
    for kind in (RuntimeError, ValueError):
        with pytest.raises(kind, match="there is no client"):
            event.set()


def test_calls_of_an_asynchronous_client(client: Client) -> None:
    async def main() -> None:
        async with Client(client.cluster, asynchronous=True) as c:
            assert await (await c.get({"x": (abs, -1)}, "x", sync=False)).result() == 1
            assert await c.gather(await c.get({"z": (abs, -3)}, ["z"], sync=False)) == [3]
            async with Lock() as lock:
                assert lock.locked() is True
            assert not lock.locked()
            semaphore = Semaphore()
            assert (await semaphore.acquire(), await semaphore.release()) == (True, True)
            variable = Variable()
            await variable.set(1)
            variable.delete()
            with pytest.raises(TimeoutError):
                await variable.get(timeout=0)
            await variable.delete()
            await asyncio.create_task(variable.delete())
            with pytest.raises(ZeroDivisionError) as raised:
                await c.submit(lambda: 1 / 0)
            assert len(traceback.extract_tb(raised.tb)) == 3

    asyncio.run(main())


def test_libraries_find_the_current_client(client: Client) -> None:
    with client.as_current():
        assert (Client.current(), dask.base.get_scheduler()) == (client, client.get)


def test_a_future_shows_the_type_of_a_result_that_it_has_loaded(client: Client) -> None:
    future = client.submit(bytearray, 100_000)
    future.exception()
    assert "type" not in repr(future)
    future.result()
    assert "type: bytearray" in repr(future)


def test_a_persisted_collection_can_be_scattered(client: Client) -> None:
    future = client.scatter(client.persist(da.arange(10, chunks=5)))
    assert client.submit(lambda array: int(array.sum().compute()), future).result() == 45


def test_a_normalized_collection_keeps_the_results_that_exist(client: Client) -> None:
    array = da.arange(10, chunks=5) + 1
    persisted = client.persist(array)
    total = client.normalize_collection(array.sum())
    del persisted
    assert len(futures_of(total)) == 2
    assert client.compute(total).result() == 55


def test_a_task_is_cancelled_with_an_input_that_had_finished(client: Client) -> None:
    future = client.submit(abs, -1, pure=False)
    future.result()
    future.cancel()
    assert client.submit(abs, future).cancelled()


@pytest.mark.slow
def test_a_client_joins_a_local_cluster_by_its_file_and_closes_its_socket(client: Client, tmp_path: Path) -> None:
    client.write_scheduler_file(tmp_path / "scheduler.json")
    with Client(scheduler_file=tmp_path / "scheduler.json") as other:
        assert other.nthreads() == client.nthreads()
    until(lambda: other._session._connection.fileno() == -1)


def test_a_failure_stops_the_rest_of_a_graph(client: Client) -> None:
    with pytest.raises(ZeroDivisionError) as raised:
        client.get({"x": (divmod, 1, 0), "y": (Event.wait, Event())}, ["x", "y"])
    until(lambda: not any(client.processing().values()))
    client.stop_unneeded_calls()
    assert raised.tb is not None
