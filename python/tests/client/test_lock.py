"""Distributed locks."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from starling import Client, Lock
from starling._core.rpc_request import RpcRequest


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A lock for each test."""
    return str(request.node.name)


@pytest.fixture
def press_ctrl_c(client: Client) -> Iterator[Callable[[], None]]:
    """Interrupts the main thread once it waits for the cluster."""
    main = threading.main_thread().ident
    assert main is not None
    is_over = threading.Event()

    def interrupt(*_: object) -> None:
        if not is_over.is_set():
            is_over.set()
            raise KeyboardInterrupt

    def press() -> None:
        # A signal that comes just before the thread sleeps does not wake it, so one may not be enough.
        while not is_over.wait(0.001):
            if main in client._session._awaited:
                signal.pthread_kill(main, signal.SIGINT)

    before = signal.signal(signal.SIGINT, interrupt)
    presser = threading.Thread(target=press)
    yield presser.start
    is_over.set()
    presser.join()
    signal.signal(signal.SIGINT, before)


def test_an_interrupted_wait_does_not_take_the_lock(
    client: Client, name: str, press_ctrl_c: Callable[[], None]
) -> None:
    held = Lock(name, client)
    held.acquire()
    press_ctrl_c()
    with pytest.raises(KeyboardInterrupt):
        Lock(name, client).acquire()
    held.release()
    assert Lock(name, client).acquire(timeout=10)


def test_a_lock_granted_too_late_is_released(client: Client, name: str) -> None:
    late = Lock(name, client)
    request = RpcRequest(client._session, "acquire", {"name": name, "wait": 0.0})
    request.send_and_wait()
    request.cancel(late._release_late_lease)
    assert late.acquire(timeout=10)


def test_another_thread_waits_for_the_same_object(client: Client, name: str) -> None:
    with Lock(name, client) as lock, ThreadPoolExecutor() as threads:
        assert threads.submit(lock.acquire, timeout=0.05).result() is False
