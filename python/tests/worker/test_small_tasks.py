"""Many small prefetched tasks, mixed with slow, crashing and nested ones."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

import starling
from starling import Client, get_client

pytestmark = pytest.mark.slow


def test_a_crash_among_many_small_tasks_fails_only_that_task() -> None:
    def crash_at(number: int) -> int:
        if number == 2_000:
            os._exit(3)
        return number

    with Client(n_workers=1, threads_per_worker=1) as client:
        futures = client.map(crash_at, range(3_000))
        assert isinstance(futures.pop(2_000).exception(), starling.ProcessEnded)
        assert client.gather(futures) == [*range(2_000), *range(2_001, 3_000)]


def test_small_tasks_revoked_from_behind_slow_ones_run_once(tmp_path: Path) -> None:
    def note(number: int, text: str) -> int:
        if number % 500 == 499:
            time.sleep(0.02)
        with open(tmp_path / "runs", "a") as runs:
            runs.write(f"{number}\n")
        return text.count(str(number % 10))

    numbers = range(5_000)
    # Together they fill the prefetch buffer many times.
    sizes = [number * 37 % 4_000 for number in numbers]
    texts = [str(number % 10) * size for number, size in enumerate(sizes)]
    with Client(n_workers=1, threads_per_worker=3) as client:
        assert client.gather(client.map(note, numbers, texts)) == sizes
    assert sorted(map(int, (tmp_path / "runs").read_text().split())) == list(numbers)


def test_a_long_task_delays_no_earlier_result_and_can_be_cancelled() -> None:
    def stop_at(number: int) -> int:
        if number == 2_000:
            time.sleep(3_600)
        return number

    with Client(n_workers=1, threads_per_worker=1) as client:
        futures = client.map(stop_at, range(3_000))
        assert [future.result(timeout=60) for future in futures[:2_000]] == list(range(2_000))
        futures.pop(2_000).cancel()
        client.stop_unneeded_calls()
        assert client.gather(futures) == [*range(2_000), *range(2_001, 3_000)]


def test_a_small_task_may_use_the_cluster() -> None:
    def nest_at(number: int) -> int:
        return int(get_client().submit(abs, -number).result()) if number == 2_000 else number

    with Client(n_workers=1, threads_per_worker=1) as client:
        assert client.gather(client.map(nest_at, range(3_000))) == list(range(3_000))


def test_a_small_task_survives_a_crash_of_its_subtask() -> None:
    def nest_at(number: int) -> int | str:
        return type(get_client().submit(os._exit, 3).exception()).__name__ if number == 2_000 else number

    with Client(n_workers=1, threads_per_worker=1) as client:
        assert client.gather(client.map(nest_at, range(3_000))) == [*range(2_000), "ProcessEnded", *range(2_001, 3_000)]
