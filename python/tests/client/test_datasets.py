"""Published datasets."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from starling import Client


@pytest.fixture(autouse=True)
def _none_are_left(client: Client) -> Iterator[None]:
    yield
    for name in client.list_datasets():
        client.unpublish_dataset(name)


def test_a_dataset_has_its_values_and_futures(client: Client) -> None:
    client.publish_dataset({"plain": 1, "later": client.submit(abs, -2)}, name="both")
    found = client.get_dataset("both")
    assert (found["plain"], found["later"].result(), client.submit(str, found["later"]).result()) == (1, 2, "2")


def test_a_persisted_frame_is_published(client: Client) -> None:
    dd = pytest.importorskip("dask.dataframe")
    client.datasets["frame"] = client.persist(dd.from_dict({"a": range(6)}, npartitions=3) + 1)
    assert client.compute(client.datasets["frame"].a.sum()).result() == 21


def test_datasets_are_listed_until_unpublished(client: Client) -> None:
    client.publish_dataset(c=1, b=2, a=3)
    client.unpublish_dataset("b")
    assert (client.list_datasets(), client.get_dataset("b", None)) == (("a", "c"), None)
    with pytest.raises(KeyError, match="'b' was not found"):
        client.get_dataset("b")


def test_a_name_is_reused_only_with_override(client: Client) -> None:
    client.publish_dataset(a=1)
    with pytest.raises(KeyError, match="override=True"):
        client.publish_dataset(a=2)
    client.publish_dataset(a=3, override=True)
    assert client.get_dataset("a") == 3
