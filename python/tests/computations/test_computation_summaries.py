"""What a client publishes about its computations for the dashboard."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import pytest
from computation_tasks import fetch, hold
from nodes import Nodes
from waiting import until

from starling import Client, get_client, wait
from starling._computations.publishing import ENDED_TOPIC, RUNNING_TOPIC

pytestmark = pytest.mark.slow


def messages(client: Client, topic: str) -> list[list[dict[str, Any]]]:
    """The computations of each message."""
    events = client._session.rpc("topic", request={"read": {"topic": topic, "after": 0, "waits": False}})
    return [json.loads(value["starling.python"][0])["computations"] for _, _, value in events]


def test_a_slow_computation_is_published_until_it_ends(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("worker")
    with nodes.client() as client:
        futures = client.map(hold, [1, 2], gate=tmp_path / "gate")
        until(lambda: messages(client, RUNNING_TOPIC))
        (running,) = messages(client, RUNNING_TOPIC)[-1]
        assert running["name"].startswith("test_computation_summaries.py:")
        assert (running["kind"], running["outcome"], running["tasks"], running["finished_tasks"]) == (
            "map",
            "running",
            2,
            0,
        )
        assert isinstance(running["job"], int)
        (tmp_path / "gate").touch()
        wait(futures)
        until(lambda: messages(client, RUNNING_TOPIC)[-1] == [])
        until(lambda: messages(client, ENDED_TOPIC))
        ((ended,),) = messages(client, ENDED_TOPIC)
    assert (ended["number"], ended["outcome"], ended["is_exact"]) == (running["number"], "finished", True)
    assert [(each["name"], each["finished_tasks"]) for each in ended["functions"]] == [("hold", 2)]


def test_an_error_is_published_with_its_block_but_without_arguments(nodes: Nodes) -> None:
    def calibrate(block: Any, path: str = "") -> Any:
        error = ValueError("bad reading")
        error.add_note("a note of the user's")
        raise error

    def call_nested(_: int) -> None:
        get_client().submit(calibrate, 1, "/data/private-name.csv").result()

    nodes.start_worker("worker")
    with nodes.client() as client:
        blocks = da.ones(4, chunks=4).map_blocks(calibrate, dtype=float)
        wait(blocks.persist())
        for call in (blocks.compute, dask.delayed(calibrate)(1, "/data/private-name.csv").compute):
            with pytest.raises(ValueError, match="bad reading"):
                call()
        wait(client.map(calibrate, [1], path="/data/private-name.csv"))
        wait(client.map(call_nested, [1]))
    with nodes.client() as reader:
        published = [each for message in messages(reader, ENDED_TOPIC) for each in message]
        logs = str(reader.get_worker_logs())
    notes = [each["error"]["note"] for each in sorted(published, key=lambda each: each["number"])]
    assert [note.startswith("Raised in calibrate, on block (0,)") for note in notes[:2]] == [True, True]
    assert "private-name" not in json.dumps(published) + logs


def test_the_failures_of_a_closing_client_are_published_without_secrets(nodes: Nodes) -> None:
    nodes.start_worker("worker")
    with nodes.client() as client:
        for _ in range(12):
            with pytest.raises(ValueError, match="cannot read"):
                dask.delayed(fetch)("s3://ann:pa55@bucket/a?sig=t0ps3cret " + "é" * 5000).compute()
        number = client.computations()[-1].number
    with nodes.client() as reader:
        published = messages(reader, ENDED_TOPIC)
    assert len(published) < 12
    latest = published[-1][0]
    assert (latest["number"], latest["outcome"], latest["error"]["type"]) == (number, "failed", "ValueError")
    assert latest["error"]["traceback"][-1].keys() == {"file", "line", "function"}
    assert latest["error"]["traceback"][-1]["function"] == "fetch"
    for secret in ("ann:", "pa55", "t0ps3cret", "kept-in-a-variable", "raise ValueError"):
        assert secret not in json.dumps(published)
