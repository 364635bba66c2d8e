"""Backward compatibility: behavior of released versions that the added Dask features must not change."""

import socket
import threading

import pytest

from starling import Client, Event, Queue, as_completed


def test_an_unpicklable_result_is_skipped_like_an_error(client):
    good, lock = client.submit(abs, -1), client.submit(lambda: threading.Lock())
    assert client.gather([good, lock], errors="skip") == [1]
    [(_, (_, error, _))] = as_completed([lock], with_results=True, raise_errors=False)
    assert isinstance(error, TypeError)


def test_a_program_may_set_attributes_of_its_own(client):
    with Client(client.cluster, set_as_default=False) as other:
        queue = Queue(client=other)
        other.futures = other.loop = other.scheduler = queue.client = "mine"
        queue.put(other.submit(abs, -2).result())
        assert (queue.get(), other.futures) == (2, "mine")


def test_a_cancellation_need_not_be_awaited(client):
    future = client.submit(Event.wait, Event(client=client))
    client.cancel(future, asynchronous=True)
    assert future.cancelled()


def test_a_local_cluster_survives_the_shutdown_of_another_client(client):
    Client(client.cluster, set_as_default=False).shutdown(timeout=1)
    assert client.submit(abs, -3).result() == 3


@pytest.mark.slow
def test_a_local_cluster_starts_whatever_addresses_it_is_given():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.warns(UserWarning, match="another port"):
        client = Client(n_workers=1, scheduler_port=taken.getsockname()[1], dashboard_address="http://localhost:0")
    with client:
        assert client.submit(abs, -4).result() == 4
        assert client.dashboard_link.startswith("http://127.0.0.1:")
