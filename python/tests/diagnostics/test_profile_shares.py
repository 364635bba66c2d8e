"""Profiles show where the time goes, also in calls that hold the GIL.

Each task measures its own times, which the profile must match however busy the machine is.
"""

from __future__ import annotations

import ctypes
import os
import random
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from waiting import until

from starling import Client, performance_report
from starling._worker import profiler, sample_clock

# Threads that other tests have left in a process would compete with the sampler for the GIL.
pytestmark = [pytest.mark.slow, pytest.mark.own_cluster]

MARK = "(holds the GIL)"
TOLERANCE = 0.1
ROUNDS_MIN = 24
"""On a busy machine, a sampler now and then loses the GIL before it has read the stack. One call must not matter."""


def sort_numbers(numbers: list[float]) -> None:
    sorted(numbers)


def count_until(deadline: float) -> None:
    while time.monotonic() < deadline:
        for _ in range(1000):
            pass


def alternate(long_call: Callable[[Any], Any], argument: Any, seconds: float) -> float:
    """Alternates a call with a Python loop, and returns the call's share of the time, which is about 0.7."""
    began, call_seconds, rounds = time.monotonic(), 0.0, 0
    while rounds < ROUNDS_MIN or time.monotonic() - began < seconds:
        before = time.monotonic()
        long_call(argument)
        after = time.monotonic()
        count_until(after + (after - before) * 3 / 7)
        call_seconds += after - before
        rounds += 1
    return call_seconds / (time.monotonic() - began)


def sort_and_count() -> float:
    return alternate(sort_numbers, [random.random() for _ in range(600_000)], 3)


def nodes_of(tree: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield tree
    for child in tree["children"].values():
        yield from nodes_of(child)


def counts_of(tree: dict[str, Any]) -> Counter[str]:
    """The counts of each function, with those of its callees."""
    counts: Counter[str] = Counter()
    for node in nodes_of(tree):
        counts[node["description"]["name"]] += node["count"]
    return counts


def test_the_clients_profile_has_the_share_of_a_sort(client: Client) -> None:
    began = time.time()
    share = client.submit(sort_and_count, pure=False).result()
    counts = counts_of(client.profile("sort_and_count", start=began))
    assert counts["sort_numbers"] / counts["alternate"] == pytest.approx(share, abs=TOLERANCE)
    assert counts["count_until"] / counts["alternate"] == pytest.approx(1 - share, abs=TOLERANCE)


def test_the_clients_profile_has_the_share_of_a_sort_in_pandas(client: Client) -> None:
    pandas = pytest.importorskip("pandas")

    def sort_strings() -> float:
        strings = pandas.Series([str(random.random()) for _ in range(250_000)], dtype=object)
        return alternate(pandas.Series.sort_values, strings, 3)

    began = time.time()
    share = client.submit(sort_strings, pure=False).result()
    counts = counts_of(client.profile("sort_strings", start=began))
    assert counts["sort_values"] / counts["alternate"] == pytest.approx(share, abs=TOLERANCE)


def test_a_task_in_a_thread_of_the_program_has_all_its_time() -> None:
    def sort_and_measure() -> float:
        began = time.monotonic()
        sort_and_count()
        return time.monotonic() - began

    with Client(processes=False, n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        seconds = client.submit(sort_and_measure).result()
        counts = counts_of(client.profile())
    assert counts["sort_and_measure"] == pytest.approx(100 * seconds, rel=TOLERANCE)
    # The program's own threads may hold the GIL too.
    assert MARK not in counts


def test_a_report_has_the_share_of_a_sort(client: Client, tmp_path: Path) -> None:
    with performance_report(tmp_path / "report.html", client=client):
        share = client.submit(sort_and_count, pure=False).result()
    page = (tmp_path / "report.html").read_text()
    seconds = {name: float(number) for name, number in re.findall(r">(\w+): ([\d.]+) s, \d+%<", page)}
    assert seconds["sort_numbers"] / seconds["alternate"] == pytest.approx(share, abs=TOLERANCE)
    assert "sorted(numbers)" not in page
    assert page.rstrip().endswith("</html>")


def add_up(length: int) -> tuple[float, float]:
    """Returns the Unix times between which it has held the GIL."""
    began = time.time()
    sum(range(length))
    return began, time.time()


def test_a_single_long_call_counts_in_full_and_is_marked(client: Client) -> None:
    began, ended = client.submit(add_up, 100_000_000, pure=False).result()
    counts = counts_of(client.profile("add_up", start=began - 1))
    # A sample stands for up to 10 counts.
    assert counts[MARK] == pytest.approx(100 * (ended - began), rel=TOLERANCE, abs=15)
    second_half = counts_of(client.profile("add_up", start=(began + ended) / 2))
    assert second_half[MARK] == pytest.approx(counts[MARK] / 2, rel=TOLERANCE, abs=15)


def test_a_built_in_function_is_named_and_marked(client: Client) -> None:
    client.submit(sum, range(100_000_000), key="built_in-1").result()
    functions = client.profile("built_in")["children"].values()
    busiest = max(functions, key=lambda node: node["count"])
    assert busiest["description"]["name"] == "sum"
    assert counts_of(busiest)[MARK] > busiest["count"] / 2


def test_a_process_that_cannot_be_sampled_appears_under_its_function(client: Client, tmp_path: Path) -> None:
    def hold_gil() -> None:
        (tmp_path / "started").touch()
        # `PyDLL` keeps the GIL, and the call returns once the pipe has a writer.
        os.close(ctypes.PyDLL(None).open(bytes(tmp_path / "pipe"), os.O_RDONLY))

    os.mkfifo(tmp_path / "pipe")
    future = client.submit(hold_gil)
    until((tmp_path / "started").exists)
    try:
        until(lambda: counts_of(client.profile("hold_gil"))[MARK] >= 300)
        counts = counts_of(client.profile("hold_gil"))
    finally:
        (tmp_path / "pipe").write_bytes(b"")
    future.result()
    # The node has waited 3 s for the process.
    assert counts["hold_gil"] == counts[MARK] >= 300


def test_the_function_after_a_long_operator_is_not_blamed(client: Client) -> None:
    def search(numbers: range) -> bool:
        return 0.5 in numbers

    def search_and_count() -> float:
        def search_and_return(numbers: range) -> None:
            search(numbers)
            do_nothing()

        return alternate(search_and_return, range(5_000_000), 2)

    def do_nothing() -> None:
        pass

    share = client.submit(search_and_count, pure=False).result()
    counts = counts_of(client.profile("search_and_count"))
    assert counts["search_and_return"] / counts["alternate"] == pytest.approx(share, abs=TOLERANCE)
    assert counts["do_nothing"] / counts["alternate"] < TOLERANCE


def test_a_paused_process_is_not_said_to_hold_the_gil(client: Client, tmp_path: Path) -> None:
    def wait_for_end() -> None:
        (tmp_path / str(os.getpid())).touch()
        until(lambda: (tmp_path / "end").exists())

    future = client.submit(wait_for_end)
    until(lambda: counts_of(client.profile("wait_for_end"))["until"] and any(tmp_path.iterdir()))
    (process,) = (int(path.name) for path in tmp_path.iterdir())
    began = time.time()
    os.kill(process, signal.SIGSTOP)
    try:
        time.sleep(0.5)
    finally:
        os.kill(process, signal.SIGCONT)
    until(lambda: client.profile("wait_for_end", start=began)["count"] >= 40)
    counts = counts_of(client.profile("wait_for_end", start=began))
    (tmp_path / "end").touch()
    future.result()
    assert MARK not in counts


def sort_during_two_profiles() -> list[tuple[profiler.Stacks, float]]:
    """Returns each profile of 4 s, with the share that sorting has had in its period."""
    numbers = [random.random() for _ in range(100_000)]
    functions = {threading.get_ident(): alternate}
    sorts: list[tuple[float, float]] = []
    all_ready = threading.Barrier(3)

    def take_profile() -> tuple[float, profiler.Stacks]:
        all_ready.wait()
        return time.monotonic(), profiler.sample(functions, 4)

    def sort_and_record(numbers: list[float]) -> None:
        began = time.monotonic()
        sort_numbers(numbers)
        sorts.append((began, time.monotonic()))

    def share_since(start: float) -> float:
        return sum(max(0, min(ended, start + 4) - max(began, start)) for began, ended in sorts) / 4

    with ThreadPoolExecutor(2) as pool:
        futures = [pool.submit(take_profile) for _ in range(2)]
        all_ready.wait()
        count_until(time.monotonic() + 0.2)
        alternate(sort_and_record, numbers, 4)
        return [(profile, share_since(start)) for start, profile in (future.result() for future in futures)]


def test_concurrent_profiles_on_request_have_the_share_of_a_sort(client: Client) -> None:
    for profile, share in client.submit(sort_during_two_profiles).result():
        sorting = sum(count for (_, names), count in profile.items() if names[-1].startswith("sort_numbers "))
        assert profile.total() == 400
        assert sorting / 400 == pytest.approx(share, abs=TOLERANCE)


def test_a_profile_begins_with_the_call_that_has_delayed_its_request(client: Client) -> None:
    def has_earlier_call() -> bool:
        add_up(60_000_000)
        sample_clock.take_due_samples()
        ((_, names), count), *_ = profiler.sample({threading.get_ident(): add_up}, 0.1).most_common()
        return names[-1].startswith("add_up ") and names[-1].endswith(MARK) and count == 10

    client.submit(until, has_earlier_call).result()
