"""A worker's memory limit across its processes, and task ordering that minimizes live results."""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import dask
import pytest
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client

pytestmark = pytest.mark.slow

MIB = 1 << 20


@pytest.fixture
def limited_client() -> Iterator[Client]:
    with Client(n_workers=1, threads_per_worker=2, memory_limit="400MiB", set_as_default=False) as client:
        yield client


def leak(_: int, mebibytes: int = 20) -> int:
    """Leaks memory, and returns the total MiB that this process has leaked."""
    kept = sys.__dict__.setdefault("leaked", [])
    kept.append(b"x" * (mebibytes * MIB))
    time.sleep(0.02)
    return sum(map(len, kept)) // MIB


def fill(nbytes: int, seconds: float) -> int:
    held = b"x" * nbytes
    time.sleep(seconds)
    return len(held)


def test_a_process_that_leaks_is_replaced(limited_client: Client) -> None:
    assert max(limited_client.gather(limited_client.map(leak, range(50)))) < 400


@pytest.mark.base
def test_a_task_above_the_limit_fails_with_its_size_and_the_worker_goes_on(limited_client: Client) -> None:
    with pytest.raises(starling.KilledWorker, match=r"fill.*killed at \d+ MiB.*limit of 400 MiB"):
        limited_client.submit(fill, 600 * MIB, TIMEOUT_SECONDS).result()
    assert limited_client.submit(abs, -1).result() == 1


def test_tasks_that_fit_only_one_at_a_time_all_finish(limited_client: Client) -> None:
    assert limited_client.gather(limited_client.map(fill, [220 * MIB] * 4, [0.3] * 4, pure=False)) == [220 * MIB] * 4


def test_a_large_task_is_not_starved_by_smaller_ones(limited_client: Client) -> None:
    large = limited_client.submit(fill, 260 * MIB, 1.0)
    smaller = limited_client.map(fill, [130 * MIB] * 200, [0.2] * 200, pure=False)
    assert large.result() == 260 * MIB
    assert not all(future.done() for future in smaller)


def test_a_hanging_call_blocks_no_task(limited_client: Client, tmp_path: Path) -> None:
    limited_client.submit(leak, 0, 150).result()
    limited_client.run(lambda: ((tmp_path / "begun").touch(), time.sleep(10 * TIMEOUT_SECONDS)), wait=False)
    until((tmp_path / "begun").exists)
    assert limited_client.submit(abs, -1).result(TIMEOUT_SECONDS) == 1


def load(number: int, log: Path) -> int:
    # Faster tasks would be prefetched in much larger numbers.
    time.sleep(0.02)
    with log.open("a") as file:
        file.write("+")
    return number


def use_both(one: int, other: int, log: Path) -> int:
    with log.open("a") as file:
        file.write("--")
    return one + other


def test_results_that_share_their_inputs_keep_few_of_them(tmp_path: Path) -> None:
    log = tmp_path / "log"
    ones, others = ([dask.delayed(load)(number, log) for number in range(60)] for _ in range(2))
    terms = [[dask.delayed(abs)(block) for block in blocks] for blocks in (ones, others)]
    terms.append([dask.delayed(use_both)(*pair, log) for pair in zip(ones, others, strict=True)])
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        assert dask.compute(*map(dask.delayed(sum), terms), scheduler=client) == (1770, 1770, 3540)
    assert max(itertools.accumulate(1 if event == "+" else -1 for event in log.read_text())) <= 30
