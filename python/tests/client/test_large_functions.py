"""A `map` of a large function, which is sent once."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path

import pytest
from submitted import on_submit

from starling import Client

CALLS = range(40)


def adding(nbytes: int) -> Callable[..., int]:
    """A closure of about this size, which adds that to its arguments."""
    ballast = [bytes(nbytes)]
    return lambda *numbers: sum(numbers) + len(ballast.pop())


@pytest.mark.parametrize("nbytes", [2_000, 300_000, 2_000_000])
def test_each_call_has_the_function_as_it_was_sent(client: Client, nbytes: int) -> None:
    assert client.gather(client.map(adding(nbytes), CALLS)) == [number + nbytes for number in CALLS]


def test_the_function_is_sent_once(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[int] = []
    on_submit(client, monkeypatch, lambda body: sent.append(len(body)))
    client.gather(client.map(adding(50_000), CALLS))
    assert 50_000 < sum(sent) < 60_000


def test_calls_of_a_shared_function_accept_futures(client: Client) -> None:
    futures = client.map(adding(2_000), client.map(abs, CALLS), [client.submit(abs, -100)] * len(CALLS))
    assert client.gather(futures) == [number + 2_100 for number in CALLS]


def test_calls_of_a_shared_function_may_be_large(client: Client) -> None:
    count = functools.partial(lambda ballast, text: len(ballast) + len(text), bytes(2_000))
    assert client.gather(client.map(count, ["a" * 2_000_000, *"a" * 39]))[:2] == [2_002_000, 2_001]


def test_calls_of_a_shared_function_have_the_same_keys_as_submit(client: Client) -> None:
    function = adding(2_000)
    assert client.map(function, CALLS)[3].key == client.submit(function, 3).key


def test_a_failed_call_can_run_again(client: Client, tmp_path: Path) -> None:
    ballast = bytes(2_000)
    futures = client.map(lambda _: (tmp_path / "file").read_text() + str(len(ballast)), CALLS)
    assert all(isinstance(future.exception(), FileNotFoundError) for future in futures)
    (tmp_path / "file").write_text("bytes: ")
    futures[0].retry()
    assert futures[0].result() == "bytes: 2000"
