"""Fixtures: the `starling` binary that `program_plugin.py` has found, and clusters that run it."""

from __future__ import annotations

import contextlib
import os
import sys
import warnings
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from machines import Lab, open_lab
from nodes import FOLDERS, Nodes
from shared_cluster import SharedCluster
from sql_session import Session

from starling import Client, _os

# A test may import the helpers of another folder.
sys.path.extend(str(folder) for folder in FOLDERS if str(folder) not in sys.path)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", default="1/1", metavar="K/N", help="run the K-th of N disjoint sets of test files")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """A file's shard depends only on its name, so that each run has the same files in the same process."""
    shard, shards = map(int, config.getoption("shard").split("/"))
    is_elsewhere = zlib.crc32(collection_path.name.encode()) % shards != shard - 1
    return True if collection_path.suffix == ".py" and is_elsewhere else None


def pytest_configure(config: pytest.Config) -> None:
    # Dask's own suites and `libraries/` share `pyproject.toml`, but not these plugins.
    config.pluginmanager.import_plugin("program_plugin")
    config.pluginmanager.import_plugin("suites_plugin")
    config.addinivalue_line("markers", "linux_only: tests something that has no portable form")
    config.addinivalue_line("markers", "own_cluster: this module kills or configures the cluster of `client`")
    # Tests compare what programs print.
    os.environ["STARLING_NO_BUILD_NOTE"] = "1"
    # This process has imported xarray, which most clusters but the shared one would import for nothing.
    os.environ.setdefault("STARLING_IMPORTS", "")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if _os.IS_PORTABLE and item.get_closest_marker("linux_only"):
        pytest.skip("portable-form: this has none")


@pytest.fixture(scope="session")
def program() -> str:
    """The path of the `starling` binary."""
    return os.environ["STARLING_PROGRAM"]


@pytest.fixture(scope="session")
def shared_cluster() -> Iterator[SharedCluster]:
    with contextlib.closing(SharedCluster()) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(request: pytest.FixtureRequest, shared_cluster: SharedCluster) -> Iterator[Client]:
    """A client of a cluster with two slots: the shared one, unless the module has the mark `own_cluster`."""
    if request.node.get_closest_marker("own_cluster"):
        opening = Client(n_workers=2, threads_per_worker=1, set_as_default=False)
    else:
        opening = shared_cluster.client()
    with opening as client:
        yield client


@pytest.fixture
def native_frames(client: Client) -> Iterator[None]:
    """Data frames of any size use the engine of the module's client, and `outcomes` is empty."""
    import dask

    from starling._frames.compute import outcomes

    outcomes.clear()
    with dask.config.set({"scheduler": client, "starling.native": "on", "starling.native-min-size": 0}):
        yield


@pytest.fixture
def warned(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], list[str]]]:
    """Returns the text of each `OptimizationWarning` so far, in a process that is set up like a user's."""
    from starling import OptimizationWarning, _fallbacks

    monkeypatch.delenv(_fallbacks.STRICT_VARIABLE)
    monkeypatch.setattr(_fallbacks, "_reported", set())
    monkeypatch.setattr(_fallbacks, "warned_subjects", set())
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield lambda: [str(each.message) for each in caught if each.category is OptimizationWarning]


@pytest.fixture
def sql(client: Client) -> Session:
    """A `sql_session.Session` on the module's client."""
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


@pytest.fixture
def lab(program: str, tmp_path: Path) -> Iterator[Lab]:
    """A network for machines, which has none yet."""
    with open_lab(program, tmp_path) as lab:
        yield lab
