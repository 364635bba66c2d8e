"""The less common parts of the `Client` and `Future` API that libraries rely on."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
from typing import Any

import dask
import dask.array as da
import dask.dataframe as dd
import pandas as pd
import pytest

from starling import Client, Event, Future, Lock, Semaphore, as_completed, default_client, get_client, wait
from starling._distributed import utils


def test_as_current_is_scoped_to_its_block_and_thread(client: Client) -> None:
    with Client(client.cluster) as default, concurrent.futures.ThreadPoolExecutor() as threads:
        with client.as_current():
            assert get_client() is Client.current(allow_global=False) is client
            assert threads.submit(get_client).result() is default
            assert client.futures_of(dask.delayed(os.getpid)().persist())[0].client is client
        assert get_client() is dask.config.get("scheduler") is default
        assert Client.current() is default


def test_the_client_of_a_task_is_its_default(client: Client) -> None:
    assert client.submit(lambda: get_client() is default_client()).result()


def test_a_future_has_attributes_a_type_and_a_key(client: Client) -> None:
    small, large, failed = futures = [client.submit(str), client.submit(bytes, 10**6), client.submit(divmod, 1, 0)]
    wait(futures)
    small.run_id = 7
    assert (small.run_id, small.type, large.type, failed.type) == (7, str, bytes, None)
    assert Future(large.key, client) == client.futures[large.key] == large
    with pytest.raises(KeyError, match="publish_dataset"):
        Future("unknown", client)


def test_as_completed_does_not_yield_removed_futures(client: Client) -> None:
    go = Event(client=client)
    dropped, twice = client.submit(go.wait), client.submit(go.wait, None)
    completions = as_completed([dropped, twice, twice])
    with completions.lock:
        del completions.futures[dropped]
    assert completions.count() == 2
    go.set()
    wait(dropped)
    assert list(completions) == [twice, twice]


def test_holders_are_counted_until_they_close(client: Client) -> None:
    for make, count in ((lambda: Lock("one", client), 1), (lambda: Semaphore(3, "three", client), 2)):
        holder = make()
        assert all(holder.acquire() for _ in range(count))
        assert make().get_value() == count
        holder.close()
        assert make().get_value() == 0


def test_metadata_is_nested(client: Client) -> None:
    client.set_metadata(["run", "best"], None)
    client.set_metadata(["run", "scores"], [1, 2.5])
    assert client.get_metadata("run") == {"best": None, "scores": [1, 2.5]}
    assert (client.get_metadata(["run", "best"], 0), client.get_metadata("other", 0)) == (None, 0)
    with pytest.raises(KeyError):
        client.get_metadata("other")


@pytest.mark.slow
@pytest.mark.parametrize(("method", "setting"), [("p2p", "tasks"), (None, "p2p")])
def test_p2p_gives_the_right_answers(client: Client, method: str | None, setting: str) -> None:
    rows = pd.DataFrame({"a": [3, 1, 2, 1] * 5, "b": range(20), "setting": setting})
    frame, array = dd.from_pandas(rows, npartitions=4), da.arange(12, chunks=3)
    with dask.config.set({"dataframe.shuffle.method": setting, "array.rechunk.method": setting}, scheduler=client):
        assert len(frame.shuffle("a", shuffle_method=method).a.map_partitions(pd.Series.drop_duplicates).compute()) == 3
        assert list(frame.set_index("a", shuffle_method=method).compute().index) == sorted(rows.a)
        assert len(frame.merge(frame, on="a", shuffle_method=method, broadcast=False).compute()) == 150
        sums = frame.groupby("a").b.sum(split_out=2, shuffle_method=method)
        assert dict(sums.compute()) == dict(rows.groupby("a").b.sum())
        assert list(array.rechunk(4, method=method).blocks[1].compute()) == [4, 5, 6, 7]


def test_thread_state_identifies_task_and_loop_threads(client: Client) -> None:
    def state() -> Any:
        return hasattr(utils.thread_state, "execution_state"), utils.thread_state.on_event_loop_thread

    assert [state(), client.submit(state).result(), client.sync(state)] == [
        (False, False),
        (True, False),
        (False, True),
    ]


def test_errors_are_logged_and_raised(caplog: pytest.LogCaptureFixture) -> None:
    @utils.log_errors
    async def fail() -> None:
        raise KeyError("lost")

    with pytest.raises(KeyError), utils.log_errors():
        asyncio.run(fail())
    assert [(record.name, record.message) for record in caplog.records] == [(__name__, "'lost'")] * 2
