"""The labels by which the cluster groups task statistics."""

from __future__ import annotations

import json
import struct

import pytest
from submitted import on_submit

from starling import Client


@pytest.fixture
def labels(client: Client, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The labels of all tasks that the client submits from now on."""
    found: list[str] = []

    def note(body: bytes) -> None:
        (length,) = struct.unpack_from("<I", body)
        found.append(json.loads(body[8 : 8 + length])["label"])

    on_submit(client, monkeypatch, note)
    return found


def count_words(text: str) -> int:
    return len(text.split())


def test_a_call_is_labeled_by_its_function(client: Client, labels: list[str]) -> None:
    client.submit(count_words, "one").result()
    assert labels == ["count_words"]


def test_a_call_with_options_is_labeled_by_its_function(client: Client, labels: list[str]) -> None:
    client.submit(count_words, "two", retries=3).result()
    assert labels == ["count_words"]


def test_calls_with_a_key_prefix_are_labeled_by_it(client: Client, labels: list[str]) -> None:
    client.gather(client.map(count_words, ["one", "one two"], key="load"))
    assert labels == ["load", "load"]


def test_dask_tasks_are_labeled_by_their_key_prefix(client: Client, labels: list[str]) -> None:
    pytest.importorskip("dask")
    client.get({"load-text-1": (count_words, "one two three")}, "load-text-1")
    assert labels == ["load-text"]
