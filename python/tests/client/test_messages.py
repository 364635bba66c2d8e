"""Common mistakes, whose exceptions must say what is wrong and what to do."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import dask
import pytest

from starling import Client, ClusterLost, LocalCluster

LOCK = threading.Lock()


def save(rows: Any, connection: Any = None, *others: Any) -> None:
    pass


class Saver:
    def __init__(self, connection: Any) -> None:
        pass


@pytest.mark.parametrize(
    ("submit", "culprit"),
    [
        (lambda client: client.submit(save, 1, LOCK), "the argument 'connection' of save, a lock"),
        (lambda client: client.submit(save, 1, connection=[LOCK]), "the argument 'connection' of save, a list"),
        (lambda client: client.submit(save, client.submit(abs, 1), 2, LOCK), "argument 3 of save, a lock"),
        (lambda client: client.map(save, [1, LOCK]), "the argument 'rows' of save, a lock"),
        (lambda client: client.map(save, [1, 2], connection=LOCK), "the argument 'connection' of save, a lock"),
        (lambda client: client.run(save, LOCK), "the argument 'rows' of save, a lock"),
        (lambda client: client.submit(Saver, LOCK, actor=True), "the argument 'connection' of Saver, a lock"),
        (lambda client: client.compute(dask.delayed(save)(1, LOCK), sync=True), "'connection' of save, a lock"),
    ],
)
def test_an_unpicklable_argument_is_named(client: Client, submit: Callable[[Client], object], culprit: str) -> None:
    with pytest.raises(TypeError, match=rf"{culprit}, cannot be sent.*_thread\.lock.*create that object inside"):
        submit(client)


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_dashboard_link_is_not_an_address(scheme: str) -> None:
    with pytest.raises(ValueError, match=r"http link.*dashboard.*tcp://") as raised:
        Client(f"{scheme}://127.0.0.1:1/#token=private")
    assert "private" not in str(raised.value)


def test_a_memory_limit_with_an_unknown_unit_is_refused() -> None:
    with pytest.raises(ValueError, match=r"memory_limit='2 gigs' is not a size: write it as '2GB'"):
        Client(memory_limit="2 gigs")


@pytest.mark.slow
def test_an_option_that_the_program_refuses_is_in_the_exception() -> None:
    with pytest.raises(ClusterLost, match=r"exit code 2: .*--memory-limit.*1\.2\.3GB is not a size"):
        LocalCluster(memory_limit="1.2.3GB")
