"""How many requests a slot has in flight to one host, without a clock or a server."""

import dataclasses
import email.utils
import math
import random
import time

import pytest

from starling._protocol import task_keys, unneeded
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


def enter(gate, group, avoids_surplus=False, deadline=math.inf):
    ticket = gates.Ticket(group, limits.REQUESTS_MAX, avoids_surplus, deadline)
    gate.enter(ticket)
    return ticket


def admitted(tickets):
    return [ticket.admission.done() for ticket in tickets]


def test_a_new_gate_of_a_web_server_admits_one_block_at_a_time():
    gate = gates.Gate(hosts.StoreHost("web", is_cloud=False))
    first, second = gates.GateGroup(2), gates.GateGroup(2)
    tickets = [enter(gate, group) for group in (first, first, first, second)]
    assert admitted(tickets) == [True, True, False, False]
    gate.leave(tickets[0], None)
    gate.leave(tickets[1], None)
    assert admitted(tickets[2:]) == [True, False]
    assert not any(ticket.has_seen_surplus for ticket in tickets)


def test_a_repeated_request_is_in_flight_without_surplus():
    gate = gates.Gate(hosts.StoreHost("cloud", is_cloud=True))
    tickets = [enter(gate, gates.GateGroup(1), avoids_surplus) for avoids_surplus in (False, False, True, False, False)]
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


def test_a_pause_holds_no_call_beyond_its_deadline_and_the_earliest_call_goes_first():
    gate = gates.Gate(hosts.StoreHost("cloud", is_cloud=True))
    gate.pause(3600, "a test")
    later = enter(gate, gates.GateGroup(1))
    overdue = enter(gate, gates.GateGroup(1), deadline=time.monotonic())
    assert admitted([later, overdue]) == [False, True]
    assert gate.is_delayed()


def test_a_part_of_a_call_needs_no_place_and_waits_no_longer_than_that_call(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(gates, "time", clock)
    gate = gates.Gate(hosts.StoreHost("web", is_cloud=False))
    calls = [enter(gate, gates.GateGroup(1), deadline=clock.now + 300) for _ in range(2)]
    gate.pause(3600, "a test")
    part = gates.Ticket(gates.GateGroup(), limits.REQUESTS_MAX, True, math.inf, is_part=True)
    gate.enter(part)
    assert not part.admission.done()
    clock.now += 300
    gate.poll()
    assert admitted([*calls, part]) == [True, False, True]


def test_a_pause_holds_no_call_of_an_unneeded_task(monkeypatch):
    entry = object()
    monkeypatch.setitem(task_keys.calls_by_thread, 7, entry)
    monkeypatch.setitem(unneeded.tasks, 7, entry)
    gate = gates.Gate(hosts.StoreHost("cloud", is_cloud=True))
    gate.pause(3600, "a test")
    read = gates.Ticket(gates.GateGroup(), limits.REQUESTS_MAX, True, math.inf, task_thread=7)
    write = dataclasses.replace(read, writes=True)
    assert not gate.is_paused_for(read)
    assert not gate.is_paused_for(write)
    assert gate.is_paused_for(dataclasses.replace(write, task_thread=8))


class Clock:
    now = 1000.0

    def monotonic(self):
        return self.now


@pytest.mark.parametrize(
    ("width", "seconds", "dask_seconds"),
    [(1, [1] * 20, 20), (10, [1] * 20, 2), (20, [1] * 20, 1), (1, [1, 30], 3)],
    ids=["one at a time", "ten at a time", "no surplus", "slowed by surplus"],
)
def test_a_gate_tells_when_dask_would_have_finished_its_calls(monkeypatch, width, seconds, dask_seconds):
    clock = Clock()
    monkeypatch.setattr(gates, "time", clock)
    gate = gates.Gate(hosts.StoreHost("cloud", is_cloud=True))
    group = gates.GateGroup(width)
    tickets = [enter(gate, group) for _ in seconds]
    for ticket, duration in zip(tickets, seconds, strict=True):
        clock.now = Clock.now + duration
        gate.leave(ticket, CHUNK_BYTES)
    assert gate.due_at() - Clock.now == pytest.approx(dask_seconds)


@pytest.mark.parametrize(
    ("header", "seconds"), [("2", 2), ("9" * 400, math.inf), ("-1", 0), ("nan", 0), ("soon", 0), (None, 0)]
)
def test_an_invalid_retry_after_asks_for_no_pause(header, seconds):
    assert throttling.pause_seconds(header) == seconds


def test_a_pause_may_be_a_date():
    assert 3000 < throttling.pause_seconds(email.utils.formatdate(time.time() + 3600, usegmt=True)) <= 3600
    assert throttling.pause_seconds(email.utils.formatdate(time.time() - 3600, usegmt=True)) == 0


def test_settings_that_cannot_be_read_cost_only_speed(monkeypatch):
    class ChangedStore:
        @property
        def storage_options(self):
            raise RuntimeError("this release has moved them")

    monkeypatch.delenv("STARLING_STRICT_OPTIMIZATIONS", raising=False)
    with pytest.warns(OptimizationWarning, match="has moved them"):
        assert limits.concurrency_limit(ChangedStore()) == 1
    with pytest.warns(OptimizationWarning, match="has moved them"):
        assert not limits.allows_repeats(ChangedStore())
    with pytest.warns(OptimizationWarning, match="has moved them"):
        assert not hosts.host_of(ChangedStore()).is_cloud
