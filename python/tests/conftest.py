"""The program that `STARLING_PROGRAM` names, and clusters of it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import Nodes
from sql_session import Session

from starling import Client, _os


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "linux_only: tests something that has no portable form")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if _os.IS_PORTABLE and item.get_closest_marker("linux_only"):
        pytest.skip("this has no portable form")


@pytest.fixture(scope="session", autouse=True)
def program() -> str:
    """The path of the program that clients start. Without it no test runs."""
    path = os.environ.get("STARLING_PROGRAM")
    if not path or shutil.which(path) is None:
        problem = f"{path} is not an executable file" if path else "STARLING_PROGRAM is not set"
        advice = "build it with `cargo build -p node`, and set STARLING_PROGRAM to its absolute path"
        pytest.exit(f"the tests need the program `node`, but {problem}: {advice}", pytest.ExitCode.USAGE_ERROR)
    return path


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    """A client of a cluster with two slots."""
    with Client(n_workers=2, threads_per_worker=1, set_as_default=False) as client:
        yield client


@pytest.fixture
def sql(client: Client) -> Session:
    """The client, for queries over one table."""
    return Session(client)


@pytest.fixture
def nodes(program: str, tmp_path: Path) -> Iterator[Nodes]:
    """A scheduler without workers."""
    nodes = Nodes(program, tmp_path)
    try:
        nodes.start_scheduler()
        yield nodes
    finally:
        for name in list(nodes.processes):
            nodes.kill(name)
