"""The labels by which the cluster groups task statistics."""

from __future__ import annotations

import functools
import json
import struct
from typing import Any

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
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
    client.get({"load-text-1": (count_words, "one two three")}, "load-text-1")
    assert labels == ["load-text"]


def calibrate(block: Any, factor: int = 2) -> Any:
    return block * factor


def destripe(block: Any) -> Any:
    return block - 1


class Smoother:
    def __call__(self, block: Any) -> Any:
        return block


@pytest.mark.parametrize("count", [4, pytest.param(1200, marks=pytest.mark.slow)])
def test_each_task_with_a_function_of_the_user_has_its_name(client: Client, labels: list[str], count: int) -> None:
    blocks = (da.ones((count, 50), chunks=(1, 50)) * 3).map_blocks(destripe)
    with dask.config.set({"starling.native-min-size": 0}):
        assert (blocks + 1).sum().compute(scheduler=client) == 150 * count
    assert [label for label in labels if "destripe" in label] == ["destripe"] * count
    assert any(label.endswith(" (native)") for label in labels)


@pytest.mark.parametrize("native", ["on", "off"])
def test_the_blocks_of_one_layer_may_have_different_names(client: Client, labels: list[str], native: str) -> None:
    source = da.arange(60.0, chunks=10)
    joined = da.concatenate([source[:20].map_blocks(calibrate), source[20:50].map_blocks(destripe), source[50:]])
    with dask.config.set({"starling.native": native, "starling.native-min-size": 0}):
        (joined * 2).compute(scheduler=client)
    assert (labels.count("calibrate"), labels.count("destripe")) == (2, 3)


@pytest.mark.parametrize(
    ("build", "label"),
    [
        (lambda array: array.map_blocks(functools.partial(calibrate, factor=3)), "calibrate"),
        (lambda array: array.map_blocks(calibrate, factor=3), "calibrate"),
        (lambda array: array.map_blocks(lambda block: block), "lambda"),
        (lambda array: array.map_blocks(Smoother()), "Smoother"),
        (lambda array: array.map_overlap(destripe, depth=1, boundary="none"), "destripe"),
        (lambda array: da.apply_gufunc(destripe, "()->()", array, vectorize=True, output_dtypes=float), "destripe"),
        (lambda array: db.range(6, npartitions=2).map(destripe).map(str), "destripe"),
        (lambda array: dd.from_dask_array(array).map_partitions(destripe) + 1, "destripe"),
        (lambda array: dd.from_dask_array(array).apply(destripe, meta=(None, "f8")), "destripe"),
    ],
)
def test_a_function_is_found_in_its_wrappers(client: Client, labels: list[str], build: Any, label: str) -> None:
    build(da.arange(6.0, chunks=3) + 1).compute(scheduler=client)
    assert labels.count(label) == 2


def test_a_task_is_named_after_all_its_functions(client: Client, labels: list[str]) -> None:
    da.arange(6.0, chunks=3).map_blocks(calibrate).map_blocks(destripe).compute(scheduler=client)
    assert [sorted(label.split("-")) for label in labels[:2]] == [["calibrate", "destripe"]] * 2
