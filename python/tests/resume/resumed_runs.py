"""Runs programs with a journal, one after another on the same cluster, and breaks them off halfway."""

from __future__ import annotations

import contextlib
import logging
import os
import posix
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import fsspec
import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, LocalCluster


class Crash(Exception):
    pass


def count_call(log: bytes) -> None:
    """Adds a byte to a file. What `logging` writes is not an output of the task."""
    handler = logging.FileHandler(log)
    handler.handle(logging.makeLogRecord({"msg": ""}))
    handler.close()


class Work(NamedTuple):
    """The costly step of a program. It uses `posix`, so its files are not inputs of the task."""

    folder: bytes

    def __call__(self, value: Any) -> Any:
        if posix.stat(self.folder + b"/log").st_size >= posix.stat(self.folder + b"/limit").st_size:
            raise Crash
        count_call(self.folder + b"/log")
        # The result of a shorter task is saved later.
        time.sleep(0.003)
        return value


class Runs:
    """The runs of one job. The cluster has one thread, so `limit` calls of `work` finish about as many writes."""

    def __init__(self, cluster: LocalCluster, folder: Path) -> None:
        self.cluster, self.folder, self.work = cluster, folder, Work(os.fsencode(folder))
        self.journal = folder / "journal"
        self.reasons: list[str] = []

    @contextlib.contextmanager
    def client(self, limit: int = 10**4) -> Iterator[Client]:
        (self.folder / "log").write_text("")
        (self.folder / "limit").write_bytes(bytes(limit))
        with Client(self.cluster, resume=self.journal) as client:
            try:
                yield client
            finally:
                self.summary = client._job.summary
                # A cancelled task may still be running.
                client.submit(int, pure=False, priority=-1000).result(TIMEOUT_SECONDS)

    def crash(self, program: Callable[[], Any], limit: int) -> None:
        with self.client(limit), pytest.raises(Crash):
            program()

    def run(self, program: Callable[[], Any], finish: bool = False) -> int:
        """Returns the number of calls of `work`. Unless `finish`, the job is killed right after the program."""
        with self.client() as client:
            self.result = program()
            if finish:
                client.finish_resume()
        return (self.folder / "log").stat().st_size


class Store(NamedTuple):
    """A folder for inputs and outputs."""

    url: str
    options: dict[str, Any] | None = None

    @property
    def fs(self) -> Any:
        fs = fsspec.core.url_to_fs(self.url, **(self.options or {}))[0]
        fs.invalidate_cache()
        return fs

    def __truediv__(self, name: str) -> str:
        return f"{self.url}/{name}"

    def files(self, name: str) -> list[str]:
        root = fsspec.core.strip_protocol(self / name)
        return sorted(path[len(root) + 1 :] for path in self.fs.find(root))

    def write(self, name: str, content: bytes) -> None:
        self.fs.makedirs((self / name).rpartition("/")[0], exist_ok=True)
        self.fs.pipe_file(self / name, content)


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(n_workers=1, threads_per_worker=1) as cluster:
        yield cluster


@pytest.fixture
def runs(cluster: LocalCluster, tmp_path: Path) -> Runs:
    return Runs(cluster, tmp_path)


@pytest.fixture
def store(tmp_path: Path) -> Store:
    (tmp_path / "data").mkdir()
    return Store(str(tmp_path / "data"))
