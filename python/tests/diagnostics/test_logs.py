"""Output, events, logs and the task stream of a worker in another process."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
import time
import warnings
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, get_worker
from starling._worker import events

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def remote(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    nodes = Nodes(program, tmp_path_factory.mktemp("nodes"))
    try:
        nodes.start_scheduler()
        nodes.start_worker("remote")
        yield nodes
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)


@pytest.fixture
def client(remote: Nodes) -> Iterator[Client]:
    with remote.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        yield client


def messages(client: Client, topic: str) -> list[Any]:
    return [message for _, message in client.get_events(topic)]


def test_a_client_prints_all_before_it_closes(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    def talk() -> None:
        for number in range(3000):
            starling.print("line", number, sep="-")
        starling.print("€" * 50_000, file=sys.stderr, end="!")

    client.submit(talk).result()
    client.close()
    assert tuple(capsys.readouterr()) == ("".join(f"line-{number}\n" for number in range(3000)), "€" * 50_000 + "!")


def test_a_warning_has_the_nearest_category_that_the_client_knows(client: Client) -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        client.submit(lambda: starling.warn(type("OfWorker", (FutureWarning,), {})("soon"))).result()
        until(lambda: caught)
    assert (caught[0].category, str(caught[0].message)) == (FutureWarning, "soon")


def test_the_events_of_a_task_are_there_with_its_result(client: Client) -> None:
    message = {"bytes": b"\xff", 1: (2.5, [None, 2**70])}
    client.log_event(["one", "other"], message)
    client.submit(lambda: get_worker().log_event("one", message)).result()
    (address,) = client.nthreads()
    assert messages(client, "one") == [message, {**message, "worker": address}]
    assert (len(client.get_events()["other"]), client.get_events("unused")) == (1, ())


def test_the_last_event_of_a_process_that_crashes_arrives(client: Client) -> None:
    def crash() -> None:
        get_worker().log_event("crash", "last")
        os._exit(1)

    with pytest.raises(starling.ProcessEnded):
        client.run_once(crash)
    until(lambda: messages(client, "crash") == ["last"])


def test_a_subscriber_gets_more_than_a_topic_keeps(client: Client) -> None:
    received: list[int] = []

    async def handle(event: Any) -> None:
        received.append(event[1])
        assert event[1] != 5, "a handler goes on after an exception"

    client.log_event("many", "earlier")
    client.subscribe_topic("many", handle)
    client.submit(lambda: list(map(get_worker().log_event, ["many"] * 1200, range(1200)))).result()
    until(lambda: len(received) == 1200)
    client.unsubscribe_topic("many")
    assert messages(client, "many") == list(range(200, 1200))
    client.log_event("many", "later")
    client.close()
    assert received == list(range(1200))


def test_a_slow_subscriber_is_warned_of_missed_events(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    resume = threading.Event()
    client.subscribe_topic("flood", lambda _: resume.wait(TIMEOUT_SECONDS))
    client.submit(lambda: list(map(get_worker().log_event, ["flood"] * 30, [bytes(47_000)] * 30))).result()
    resume.set()
    until(lambda: "'flood' are missing" in caplog.text)


def test_bad_events_are_rejected(client: Client) -> None:
    with pytest.raises(TypeError, match="cannot hold"):
        client.log_event("bad", [object()])
    with pytest.raises(ValueError, match="in parts"):
        client.submit(lambda: get_worker().log_event("bad", bytes(50_000))).result()
    with pytest.raises(ValueError, match="not a topic"):
        client.log_event("", 1)
    with pytest.raises(ValueError, match="not subscribed"):
        client.unsubscribe_topic("bad")


def test_a_task_continues_while_the_cluster_accepts_no_events(client: Client, remote: Nodes) -> None:
    def flood(scheduler: int) -> None:
        with mock.patch.object(events, "_TIMEOUT_MS", 10):
            os.kill(scheduler, signal.SIGSTOP)
            for number in range(20_000):
                get_worker().log_event("stalled", number)
            os.kill(scheduler, signal.SIGCONT)

    client.submit(flood, remote.processes["scheduler"].pid).result(TIMEOUT_SECONDS)
    until(lambda: client.submit(int, pure=False).result() or "were dropped" in str(client.get_worker_logs()))


def test_records_go_to_the_loggers_of_the_client(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    def log() -> None:
        logging.getLogger("other").error("not forwarded")
        logging.getLogger("app").warning("too low")
        logging.getLogger("app.db").error("row %d", 7, exc_info=KeyError("id"), extra={"span": range(2)})
        logging.getLogger("app").error("x" * 100_000)

    client.forward_logging("app", "ERROR")
    client.submit(log, pure=False).result()
    until(lambda: len(caplog.records) >= 2)
    client.unforward_logging("app")
    client.submit(log, pure=False).result()
    row, long = map(vars, caplog.records)
    assert (row["name"], row["msg"], row["exc_text"], row["span"]) == (
        "app.db",
        "row 7",
        "KeyError: 'id'",
        "range(0, 2)",
    )
    assert ("x [...] x" in long["msg"], len(messages(client, "forward-logging-app"))) == (True, 2)


def test_the_log_of_a_worker_has_its_last_lines(client: Client) -> None:
    client.submit(lambda: list(map(logging.getLogger("distributed.worker").info, range(1500)))).result()
    starling.wait(client.submit(int, "x"))
    ((failed, logged),) = client.get_worker_logs(n=2, workers=["remote"]).values()
    assert (failed[0], "int has failed: ValueError" in failed[1]) == ("ERROR", True)
    assert (logged[0], logged[1].endswith("1499")) == ("INFO", True)
    assert 1000 <= len(*client.get_worker_logs().values()) <= 1100


def test_the_task_stream_has_the_keys_of_released_tasks(client: Client) -> None:
    client.submit(int, key="before").result()
    with starling.get_task_stream(client) as stream:
        starling.wait(client.submit(int, client.submit(time.sleep, 0.01, key=("first", 0)), key="second"))
    records = stream.data
    assert [(record["key"], record["status"]) for record in records] == [(("first", 0), "OK"), ("second", "error")]
    (times,) = records[0]["startstops"]
    assert time.time() - TIMEOUT_SECONDS < times["start"] <= times["stop"] - 0.009
    assert records[0]["worker"] in client.nthreads()
    assert [record["key"] for record in client.get_task_stream(count=1)] == ["second"]
    assert client.get_task_stream(stop="1h") == []
