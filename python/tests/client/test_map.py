"""`map`, which submits calls with plain arguments in batches, and all others individually."""

from __future__ import annotations

import gc
from typing import Any

import numpy as np
import pytest
from submitted import on_submit
from waiting import until

from starling import Client, ClusterLost


@pytest.mark.slow
def test_many_calls_have_their_own_results(client: Client) -> None:
    assert client.gather(client.map(pow, range(3_000), [2] * 3_000)) == [number**2 for number in range(3_000)]


def test_small_results_large_ones_and_exceptions_reach_their_own_futures(client: Client) -> None:
    sizes = [{7: 10_000, 8: 20_000, 9: -1}.get(number % 100, number) for number in range(1_000)]
    futures = client.map(bytes, sizes, pure=False)
    assert [-1 if future.exception() else len(future.result()) for future in futures] == sizes


def test_interleaved_calls_of_different_functions_are_not_mixed_up(client: Client) -> None:
    maps = [client.map(function, range(40), pure=False) for function in [lambda x: x + 1, lambda x: x + 2] * 5]
    assert client.gather(maps) == [list(range(1, 41)), list(range(2, 42))] * 5


def test_a_small_function_is_sent_compressed(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[int] = []
    on_submit(client, monkeypatch, lambda body: sent.append(len(body)))
    client.gather([client.submit(lambda x: -x, 0, pure=False), *client.map(lambda x: -x, range(40), pure=False)])
    assert sent[1] < sent[0] * 0.7


@pytest.mark.parametrize("is_enabled", [True, False])
def test_the_garbage_collector_state_is_restored(client: Client, is_enabled: bool) -> None:
    try:
        if not is_enabled:
            gc.disable()
        client.map(abs, range(3))
        assert gc.isenabled() == is_enabled
    finally:
        gc.enable()


def test_plain_calls_take_keyword_arguments(client: Client) -> None:
    assert client.gather(client.map(int, ["10", "11"], base=2)) == [2, 3]


@pytest.mark.slow
@pytest.mark.parametrize("other", [np.arange(3), "a" * 300_000, [lambda: 1] * 3], ids=["buffer", "large", "code"])
def test_calls_keep_their_order_around_one_that_is_not_plain(client: Client, other: Any) -> None:
    items = ["a" * (number % 50) for number in range(1_000)]
    items[700] = other
    assert client.gather(client.map(len, items, pure=False)) == list(map(len, items))


def test_a_future_among_plain_arguments_becomes_its_result(client: Client) -> None:
    assert client.gather(client.map(abs, [-1, client.submit(int, "-2"), -3])) == [1, 2, 3]


def test_equal_calls_share_a_task(client: Client) -> None:
    single = client.submit(hex, 5)
    futures = client.map(hex, [5, 6, 6, *range(1_000)])
    assert (futures[0], futures[1], futures[2]) == (single, futures[9], futures[9])


def test_calls_that_are_not_pure_share_nothing(client: Client) -> None:
    futures = client.map(hex, [5] * 1_000, pure=False)
    assert len(set(futures)) == len({future.key for future in futures}) == 1_000


def test_the_client_forgets_calls_without_futures(client: Client) -> None:
    keys = {future.key for future in client.map(oct, range(1_000))}
    gc.collect()
    until(lambda: client.map(abs, [0]) and not keys & client._session._by_key.keys())


@pytest.mark.slow
def test_calls_of_a_closed_client_fail() -> None:
    with Client(n_workers=1, set_as_default=False) as client:
        pass
    with pytest.raises(ClusterLost):
        client.gather(client.map(abs, range(3)))


@pytest.mark.parametrize("items", [[77], [[lambda: 1]]], ids=["plain", "other"])
def test_an_interrupted_call_can_be_submitted_again(
    client: Client, monkeypatch: pytest.MonkeyPatch, items: list[Any]
) -> None:
    def interrupt(*_: Any) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(client._session._connection, "send", interrupt)
        # A notebook keeps the traceback, and with it the task that was not sent.
        with pytest.raises(KeyboardInterrupt) as kept:
            client.map(bool, items)
    assert client.map(bool, items)[0].result(timeout=60)
    assert kept.tb


def test_a_large_keyword_argument_is_sent_once(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[bytes] = []
    on_submit(client, monkeypatch, calls.append)
    futures = client.map(lambda at, text: text[at], range(20), text="ab" * 50_000)
    assert ("".join(client.gather(futures)), sum(map(len, calls)) < 200_000) == ("ab" * 10, True)


def test_a_large_keyword_argument_is_loaded_only_where_the_calls_run(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[bytes] = []
    worker = next(iter(client.nthreads()))
    on_submit(client, monkeypatch, calls.append)
    client.gather(client.map(lambda at, text: text[at], range(2), text="c" * 100_000, workers=worker))
    assert [worker.encode() in call for call in calls] == [True] * 3
