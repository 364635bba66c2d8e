"""Functions for the tasks of computations, whose pace a test controls."""

from __future__ import annotations

import time
from pathlib import Path

from fsspec.implementations.local import LocalFileSystem
from waiting import until

from starling import Client, Computation

SLOW_SECONDS = 1.1
"""Just long enough for a computation to be counted."""


class SlowFileSystem(LocalFileSystem):
    """Makes a small file as costly as a large one."""

    protocol = "slow"

    @classmethod
    def _strip_protocol(cls, path: str) -> str:
        return path.removeprefix("slow://")

    def _open(self, *args: object, **options: object) -> object:
        time.sleep(SLOW_SECONDS)
        return super()._open(*args, **options)


def nap(value: object, seconds: float = SLOW_SECONDS) -> object:
    time.sleep(seconds)
    return value


def hold(value: object, gate: Path) -> object:
    """Returns once the file exists."""
    until(gate.exists)
    return value


def fetch(url: str) -> None:
    local_secret = "kept-in-a-variable"
    raise ValueError(f"cannot read {url} with {len(local_secret)} characters")


def last_computation(client: Client) -> Computation:
    return client.computations()[-1]


def tasks_by_function(computation: Computation) -> dict[str, int]:
    return {function.name: function.tasks for function in computation.functions}
