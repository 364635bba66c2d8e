"""Distributed events, queues, semaphores and variables."""

from __future__ import annotations

import pytest

from starling import Client, Event, Queue, Semaphore, Variable, fire_and_forget, secede


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A name for each test."""
    return str(request.node.name)


def test_a_task_sets_the_event_that_the_program_waits_for(client: Client, name: str) -> None:
    event = Event(name, client)
    task = client.submit(event.set)
    assert event.wait(timeout=60), task


def test_waiting_for_an_unset_event_times_out(client: Client, name: str) -> None:
    assert not Event(name, client).wait(timeout="1 ms")


def test_a_cleared_event_is_not_set(client: Client, name: str) -> None:
    event = Event(name, client)
    event.set()
    event.clear()
    assert not event.is_set()


def test_a_queue_gives_values_in_their_order(client: Client, name: str) -> None:
    queue = Queue(name, client)
    for value in ([1], "two"):
        queue.put(value)
    assert [queue.get(), queue.get()] == [[1], "two"]


def test_put_on_a_full_queue_times_out(client: Client, name: str) -> None:
    queue = Queue(name, client, maxsize=1)
    queue.put(1)
    with pytest.raises(TimeoutError, match="has been full"):
        queue.put(2, timeout=0.001)


def test_a_value_received_too_late_is_requeued(client: Client, name: str) -> None:
    queue = Queue(name, client)
    queue.put("late")
    queue._requeue(queue._rpc("get", str, wait_ms=None))
    assert queue.get(timeout=60) == "late"


def test_a_variable_keeps_its_value(client: Client, name: str) -> None:
    variable = Variable(name, client)
    variable.set({"a": 1})
    assert [variable.get(), variable.get()] == [{"a": 1}] * 2


def test_get_on_an_unset_variable_times_out(client: Client, name: str) -> None:
    with pytest.raises(TimeoutError, match="has had no value"):
        Variable(name, client).get(timeout=0.001)


def test_a_semaphore_limits_its_leases(client: Client, name: str) -> None:
    semaphore = Semaphore(2, name, client)
    assert [semaphore.acquire(timeout=wait) for wait in (60, 60, 0.001)] == [True, True, False]


def test_fire_and_forget_runs_a_task_without_a_future(client: Client, name: str) -> None:
    event = Event(name, client)
    fire_and_forget(client.submit(event.set))
    assert event.wait(timeout=60)


def wait_for_the_next_task(first: Event, second: Event) -> bool:
    secede()
    first.set()
    return second.wait(timeout=60)


@pytest.mark.slow
def test_a_task_that_has_seceded_lets_the_next_one_run(name: str) -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        first, second = Event(f"{name}-1", client), Event(f"{name}-2", client)
        seceded = client.submit(wait_for_the_next_task, first, second)
        others = client.submit(second.set)
        assert seceded.result(), others


def test_a_value_that_cannot_be_loaded_does_not_lose_the_rest_of_its_batch(client: Client) -> None:
    class Broken:
        def __reduce__(self):
            return int, ("x",)

    queue = Queue(client=client)
    for value in (1, Broken(), 2):
        queue.put(value)
    with pytest.raises(ValueError, match="invalid literal"):
        queue.get(batch=True)
    assert sorted(queue.get(batch=2)) == [1, 2]
