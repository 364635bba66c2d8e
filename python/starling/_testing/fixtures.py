"""The fixtures for pytest. A test module imports those that it uses, and those that they depend on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from starling._core import event_loop
from starling._testing.clusters import Nodes, clean, cluster
from starling.client import Client


@pytest.fixture
def cleanup() -> Iterator[None]:
    """Closes the clients that the test leaves open."""
    with clean():
        yield


def _loop() -> Iterator[Any]:
    """The event loop of all blocking clients. Like `cleanup`, it closes the test's clients."""
    with clean():
        yield event_loop.shared_loop()


loop, loop_in_thread = pytest.fixture(_loop), pytest.fixture(_loop)


@pytest.fixture
def cluster_fixture() -> Iterator[Nodes]:
    """The scheduler and the two workers of a new cluster."""
    with cluster() as nodes:
        yield nodes


@pytest.fixture
def s(cluster_fixture: Nodes) -> dict[str, Any]:
    """The scheduler."""
    return cluster_fixture[0]


@pytest.fixture
def a(cluster_fixture: Nodes) -> dict[str, Any]:
    """The first worker."""
    return cluster_fixture[1][0]


@pytest.fixture
def b(cluster_fixture: Nodes) -> dict[str, Any]:
    """The second worker."""
    return cluster_fixture[1][1]


def _connect(cluster_fixture: Nodes) -> Iterator[Client]:
    """A blocking client of the cluster."""
    with Client(cluster_fixture[0]["address"]) as client:
        yield client


# A fixture takes the name under which the test module imports it.
client = c = pytest.fixture(_connect)
client_secondary = pytest.fixture(_connect)
client_no_amm = pytest.fixture(_connect)
"""A cluster drops no replicas by itself, so there is no active memory manager to stop."""
