"""The order of a task's output and its result."""

import logging
import time

import pytest

import starling
from starling import Client


def print_twice(started, may_end):
    starling.print("first")
    started.set()
    may_end.wait()
    starling.print("second")


@pytest.mark.parametrize("uses_gather", [False, True])
def test_output_precedes_the_result_while_the_event_thread_is_busy(client: Client, capsys, uses_gather, monkeypatch):
    monkeypatch.setattr("starling._diagnostics.events._OUTPUT_SECONDS", 60)
    blocked, unblock, started, may_end = (starling.Event(client=client) for _ in range(4))
    client.subscribe_topic("slow", lambda event: (blocked.set(), unblock.wait()))
    client.log_event("slow", 1)
    blocked.wait()
    try:
        future = client.submit(print_twice, started, may_end)
        started.wait()
        while not client._session.output_handlers:
            time.sleep(0.01)
        may_end.set()
        client.gather([future]) if uses_gather else future.result()
        assert capsys.readouterr().out == "first\nsecond\n"
    finally:
        unblock.set()
        client.unsubscribe_topic("slow")


@pytest.mark.slow
def test_each_line_is_shown_once_and_in_order(capsys, caplog):
    with caplog.at_level(logging.WARNING), Client(n_workers=1, set_as_default=False) as client:
        for number in range(30):
            client.submit(starling.print, number).result()
    assert capsys.readouterr().out.split() == list(map(str, range(30)))
    assert "are missing" not in caplog.text
