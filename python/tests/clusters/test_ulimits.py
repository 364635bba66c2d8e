"""Clusters under the resource limits that batch systems set."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS

pytestmark = pytest.mark.full_program

PROLOGUE = """
import glob, os, resource
import numpy as np
from starling import Client, wait
resource.setrlimit(resource.RLIMIT_{name}, ({limit}, {limit}))
"""


def run(folder: Path, name: str, limit: int, code: str, log: Path | None = None) -> None:
    """Runs a program in a process of its own, since a limit cannot be raised again."""
    program = PROLOGUE.format(name=name, limit=limit) + textwrap.dedent(code)
    with (log or folder / "log").open("a") as file:
        command, environment = (
            [sys.executable, "-c", program],
            {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
        )
        completed = subprocess.run(command, cwd=folder, env=environment, stderr=file, timeout=4 * TIMEOUT_SECONDS)
    assert completed.returncode == 0, (log or folder / "log").read_text()[-3000:]


def test_values_larger_than_the_file_size_limit_go_everywhere(tmp_path: Path) -> None:
    code = """
    with Client(n_workers=2, threads_per_worker=1) as client:
        for count in (500_000, 5_000_000):
            values = np.arange(count)
            made = client.submit(np.arange, count, workers=["worker-0"])
            for argument in (made, values, client.scatter(values)):
                doubled = client.submit(np.multiply, argument, 2, workers=["worker-1"])
                assert np.array_equal(doubled.result(), 2 * values)
    """
    run(tmp_path, "FSIZE", 2**21, code)


@pytest.mark.linux_only
def test_values_larger_than_the_file_size_limit_spill(tmp_path: Path) -> None:
    code = """
    with Client(n_workers=1, threads_per_worker=1, memory_limit="250MB", local_directory="scratch") as client:
        wait(blocks := client.map(lambda number: np.full(600_000, number), range(60)))
        assert sum(map(os.path.getsize, glob.glob("scratch/starling-spill-*/*"))) > 40e6
        assert client.gather(client.map(np.mean, blocks)) == list(range(60))
    """
    run(tmp_path, "FSIZE", 2**20, code)


def test_a_log_at_the_file_size_limit_is_harmless(tmp_path: Path) -> None:
    (log := tmp_path / "full").write_text("x" * 2**20)
    code = """
    os.environ["STARLING_LOG"] = "info"
    with Client(n_workers=1, threads_per_worker=1) as client:
        assert client.submit(abs, -1).result() == 1
    """
    run(tmp_path, "FSIZE", 2**20, code, log)


@pytest.mark.linux_only
@pytest.mark.parametrize(
    ("name", "memory_limit"),
    [
        ("AS", "8GB"),
        ("AS", "auto"),
        ("DATA", "auto"),
    ],
)
def test_more_results_than_the_address_space_holds(tmp_path: Path, name: str, memory_limit: str) -> None:
    code = f"""
    with Client(n_workers=4, threads_per_worker=1, memory_limit="{memory_limit}", local_directory="scratch") as client:
        wait(blocks := client.map(lambda number: np.full(1_000_000, number), range(270)))
        assert client.gather(client.map(np.mean, blocks)) == list(range(270))
    """
    run(tmp_path, name, 2**31, code)
