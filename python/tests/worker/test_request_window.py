"""How many requests a slot has in flight to one host, without a clock or a server."""

import email.utils
import random
import time

import pytest

from starling._worker.store_waits import gates, hosts, limits, throttling
from starling._worker.store_waits.window import Window
from starling.errors import OptimizationWarning

CHUNK_BYTES = 10**6


def simulate(window, useful_requests, responses=2000, dask_number=1):
    """Keeps the window full, on a link that `useful_requests` saturate. Returns the numbers in flight."""
    rng = random.Random(0)
    now = 0.0
    work_left = []
    numbers = []
    for _ in range(responses):
        while window.in_flight < max(window.size, dask_number):
            work_left.append([rng.uniform(0.95, 1.05), window.send(now)])
        numbers.append(window.in_flight)
        work_left.sort(key=lambda entry: entry[0])
        work, flight = work_left.pop(0)
        now += work * max(1, window.in_flight / useful_requests)
        for entry in work_left:
            entry[0] -= work
        window.finish(now, flight, CHUNK_BYTES)
    return numbers


@pytest.mark.parametrize(("useful_requests", "dask_number"), [(1, 1), (4, 1), (16, 1), (2, 10)])
def test_it_begins_at_dasks_number_and_tries_at_most_twice_what_is_useful(useful_requests, dask_number):
    numbers = simulate(Window(64, starts_slowly=True), useful_requests, dask_number=dask_number)
    enough = max(useful_requests, dask_number)
    assert numbers[0] == dask_number
    assert max(numbers) == 2 * enough
    assert sorted(numbers)[len(numbers) // 2] == enough


def test_it_reaches_its_bound_if_only_the_latency_counts():
    assert set(simulate(Window(48, starts_slowly=True), 1000)[200:]) == {48}


def test_it_grows_again_when_the_link_has_become_faster():
    window = Window(64, starts_slowly=True)
    now = 0.0
    for _ in range(200):
        flights = [window.send(now) for _ in range(window.size)]
        now += len(flights) if now < 100 else 1
        for flight in flights:
            window.finish(now, flight, CHUNK_BYTES)
    assert window.size == 64


@pytest.mark.parametrize(("starts_slowly", "most"), [(True, 6), (False, 11)])
def test_a_refused_number_is_not_tried_again(starts_slowly, most):
    window = Window(64, starts_slowly)
    window.size = 16
    for refused_number in (16, 12, 14):
        window.note_overload(refused_number)
    assert window.size == 6
    assert max(simulate(window, 1000)) == most


def enter(gate, group, avoids_surplus=False):
    ticket = gates.Ticket(group, limits.REQUESTS_MAX, avoids_surplus)
    gate.enter(ticket)
    return ticket


def admitted(tickets):
    return [ticket.admission.done() for ticket in tickets]


def test_a_new_gate_of_a_web_server_admits_one_block_at_a_time():
    gate = gates.Gate(hosts.Host("web", is_cloud=False))
    first, second = gates.Group(2), gates.Group(2)
    tickets = [enter(gate, group) for group in (first, first, first, second)]
    assert admitted(tickets) == [True, True, False, False]
    gate.leave(tickets[0], None)
    gate.leave(tickets[1], None)
    assert admitted(tickets[2:]) == [True, False]
    assert not any(ticket.has_seen_surplus for ticket in tickets)


def test_a_repeated_request_is_in_flight_without_surplus():
    gate = gates.Gate(hosts.Host("cloud", is_cloud=True))
    tickets = [enter(gate, gates.Group(1), avoids_surplus) for avoids_surplus in (False, False, True, False, False)]
    assert admitted(tickets) == [True, True, False, False, False]
    assert [ticket.has_seen_surplus for ticket in tickets[:2]] == [True, True]
    # The last one is cancelled while it waits.
    for ticket in (tickets[4], tickets[0], tickets[1]):
        gate.leave(ticket, None)
    assert admitted(tickets[2:4]) == [True, False]
    gate.leave(tickets[2], None)
    assert tickets[3].admission.done()
    assert tickets[4].flight is None
    assert not tickets[2].has_seen_surplus


def test_an_object_store_gets_dasks_number_again_after_refusals():
    gate = gates.Gate(hosts.Host("cloud", is_cloud=True))

    def read_block(is_refused):
        """Returns how many of its ten requests were sent at once."""
        group = gates.Group(10)
        tickets = [enter(gate, group) for _ in range(10)]
        number = sum(admitted(tickets))
        if is_refused:
            gate.note_overload(tickets[0], is_refusal=True)
        for ticket in tickets:
            gate.leave(ticket, CHUNK_BYTES)
        return number

    assert [read_block(is_refused=True) for _ in range(4)] == [10, 5, 2, 1]
    assert [read_block(is_refused=False) for _ in range(20)][-1] == 10
    assert admitted([enter(gate, gates.Group(1)) for _ in range(2)]) == [True, False]


@pytest.mark.parametrize(
    ("header", "seconds"), [("2", 2), ("3600", 60), ("9" * 400, 60), ("-1", 0), ("nan", 0), ("soon", 0), (None, 0)]
)
def test_a_pause_lasts_at_most_a_minute(header, seconds):
    assert throttling.pause_seconds(header) == seconds


def test_a_pause_may_be_a_date():
    assert throttling.pause_seconds(email.utils.formatdate(time.time() + 3600, usegmt=True)) == 60
    assert throttling.pause_seconds(email.utils.formatdate(time.time() - 3600, usegmt=True)) == 0


def test_a_drop_at_dasks_number_stands_once_other_slots_have_had_time_to_fall_back():
    retries = throttling.Retries()
    assert retries.after_drop(0, has_seen_surplus=True, has_other_load=False)
    assert retries.after_drop(1, has_seen_surplus=False, has_other_load=False) is None
    assert retries.after_drop(1, has_seen_surplus=False, has_other_load=True)
    assert retries.after_drop(300, has_seen_surplus=False, has_other_load=True) is None


def test_settings_that_cannot_be_read_cost_only_speed(monkeypatch):
    class ChangedStore:
        @property
        def storage_options(self):
            raise RuntimeError("this release has moved them")

    monkeypatch.delenv("STARLING_STRICT_OPTIMIZATIONS", raising=False)
    with pytest.warns(OptimizationWarning, match="has moved them"):
        assert limits.concurrency_limit(ChangedStore()) == 1
    with pytest.warns(OptimizationWarning, match="has moved them"):
        assert limits.has_own_retries(ChangedStore())
    with pytest.warns(OptimizationWarning, match="has moved them"):
        assert not hosts.host_of(ChangedStore()).is_cloud
