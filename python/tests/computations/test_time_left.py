"""The time left, for schedules that are played with a fake clock."""

from __future__ import annotations

import heapq
import random
from typing import Any, NamedTuple

import pytest

from starling._computations.counts import Counts, TimeLeft
from starling._computations.text import _describe_time_left

SECONDS = 10.0


class Run(NamedTuple):
    start: float
    end: float


def schedule(tasks: int, first_starts: list[float]) -> list[Run]:
    """Each thread takes the next task when it is free."""
    free_at, runs = sorted(first_starts), []
    for _ in range(tasks):
        start = heapq.heappop(free_at)
        runs.append(Run(start, start + SECONDS))
        heapq.heappush(free_at, start + SECONDS)
    return runs


def row(name: str, tasks: int, finished: int = 0, **fields: int) -> dict[str, Any]:
    counts = {"tasks": tasks, "finished": finished, "timed": finished, "failed": 0, "assigned": 0, "in_chain": 0}
    return {"name": name, **counts, "run_us": finished * SECONDS * 1e6, **fields}


def counts_at(now: float, runs: list[Run], threads: int, *others: dict[str, Any], is_chain: bool = False) -> Counts:
    """What the companion reports at this time. The user's functions are `load` and `fit`."""
    ended = [run for run in runs if run.end <= now]
    assigned = sum(run.start <= now < run.end for run in runs)
    load = row("load", len(runs), len(ended), assigned=assigned, in_chain=is_chain * (len(runs) - len(ended)))
    report = {
        "functions": [load, *others],
        "span_us": (ended[-1].end - ended[0].start) * 1e6,
        "end_ages_us": [(now - run.end) * 1e6 for run in ended[-128:]],
        "threads": threads,
        "has_gap": False,
    }
    return Counts.of_report(report, {"load", "fit"})


def assert_within_factor_of_two(runs: list[Run], threads: int, *others: dict[str, Any], is_chain: bool = False) -> None:
    first, last = runs[-(-len(runs) // 5) - 1].end, runs[-1].end
    for step in range(100):
        now = first + (last - first) * step / 100
        # When the threads have begun is not reported, so the end of a single round is known only roughly.
        if (truth := last - now) >= (1 if len(runs) > threads else SECONDS / 2):
            estimate = counts_at(now, runs, threads, *others, is_chain=is_chain).estimate_seconds_left()
            assert estimate is not None
            assert truth / 2 <= estimate <= 2 * truth, now


@pytest.mark.parametrize("tasks", [5, 10, 33, 70, 400])
@pytest.mark.parametrize("threads", [1, 2, 3, 8, 64])
@pytest.mark.parametrize("stagger", [0, 0.01, 0.3])
def test_uniform_tasks_are_within_a_factor_of_two_once_a_fifth_are_done(
    tasks: int, threads: int, stagger: float
) -> None:
    generator = random.Random(tasks * threads)
    starts = [generator.uniform(0, stagger * SECONDS) for _ in range(threads)]
    assert_within_factor_of_two(schedule(tasks, starts), threads, row("finalize", 1))


def test_tasks_that_get_only_some_threads_are_not_spread_over_all() -> None:
    assert_within_factor_of_two(schedule(20, [0, 0]), threads=16)


def test_a_chain_takes_its_length_however_many_threads_were_busy() -> None:
    wide = row("other", 64, 64)
    assert_within_factor_of_two(schedule(10, [0]), 16, wide, is_chain=True)


def test_a_function_of_the_user_that_has_not_run_leaves_a_lower_bound() -> None:
    counts = counts_at(2 * SECONDS, schedule(10, [0]), 1, row("fit", 1))
    assert counts.estimate_seconds_left() is None
    assert _describe_time_left([counts.estimate_time_left()]) == ", at least 1 min 20 s left"
    assert _describe_time_left([TimeLeft(1.0, is_lower_bound=True)]) == ""


def test_an_overdue_task_ends_the_estimate() -> None:
    counts = counts_at(SECONDS, schedule(2, [0]), 1)
    assert counts.estimate_seconds_left(age_seconds=SECONDS / 2) == pytest.approx(SECONDS / 2)
    assert counts.estimate_time_left(age_seconds=5 * SECONDS) is None
