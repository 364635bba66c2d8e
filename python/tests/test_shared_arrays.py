"""Zero-copy results in reusable shared memory segments."""

from __future__ import annotations

import ctypes
import os
import random
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from waiting import until

from starling import Client, ProcessEnded, wait

pytestmark = pytest.mark.linux_only

LENGTH = 300_001


def segment_of(array: Any) -> int:
    """The inode of the file in which the array lies; 0 for none."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        start, end = (int(address, 16) for address in line.split()[0].split("-"))
        if start <= array.ctypes.data < end:
            return int(line.split()[4])
    raise AssertionError("the array is not mapped")


def make(number: int) -> Any:
    return np.full(LENGTH, number)


def kept() -> list[Any]:
    """A list that outlives a task."""
    return vars(sys).setdefault("kept_arrays", [])


def churn(client: Client) -> None:
    """Has spare segments overwritten."""
    for _ in range(2):
        wait(client.map(make, [-1] * 4, pure=False))


@pytest.fixture(scope="module")
def cluster() -> Iterator[Client]:
    with Client(n_workers=1, threads_per_worker=1, memory_limit="512MiB", set_as_default=False) as client:
        yield client


@pytest.fixture
def single(cluster: Client) -> Client:
    """A cluster whose only process expects the arrays of `make`."""
    churn(cluster)
    return cluster


def test_a_result_is_read_where_it_was_computed_and_its_memory_is_reused(single: Client) -> None:
    def step(before: tuple[Any, list[int]]) -> tuple[Any, list[int]]:
        array, segments = before
        assert not segments or segments[-1] == segment_of(array) != 0
        after = array + 1
        return after, [*segments, segment_of(after)]

    future = single.submit(lambda: (make(0), []))
    for _ in range(40):
        wait(future := single.submit(step, future))
    array, segments = future.result()
    assert (array == 40).all()
    assert len(set(segments)) < 20


def test_no_task_sees_what_another_has_changed(single: Client) -> None:
    def make_and_keep() -> Any:
        kept().append(make(2))
        return kept()[-1]

    results = [single.submit(make, 1), single.submit(make_and_keep)]
    single.submit(lambda arrays: [array.fill(9) for array in (*arrays, kept().pop())], results).result()
    assert single.gather(single.map(np.max, results)) == [1, 2]


def test_arrays_outlive_their_futures_in_tasks_and_in_the_client(single: Client) -> None:
    single.submit(lambda array: kept().append(array), single.submit(make, 3)).result()
    fetched = single.submit(make, 4).result()
    churn(single)
    assert (single.submit(lambda: kept().pop().min()).result(), fetched.min()) == (3, 4)


def test_a_forked_child_has_arrays_of_its_own(single: Client) -> None:
    def fork() -> tuple[Any, int]:
        array, (reader, writer) = make(1), os.pipe()
        assert segment_of(array)
        if not (child := os.fork()):
            os.read(reader, 1)
            array += make(4)
            os._exit(int(array.max()))
        array += 1
        os.write(writer, b"!")
        return array, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    array, of_child = single.submit(fork).result()
    assert (array.min(), array.max(), of_child) == (2, 2, 5)


def test_arrays_in_segments_are_zeroed_and_resized_and_may_be_many(single: Client) -> None:
    def work() -> None:
        make(7)
        zeros, grown = np.zeros(LENGTH), make(1)
        assert all(map(segment_of, (zeros, grown)))
        grown.resize(2 * LENGTH, refcheck=False)
        assert (zeros.any(), grown.sum()) == (False, LENGTH)
        assert [array.mean() for array in list(map(make, range(40)))] == list(range(40))

    single.submit(work).result()


def test_a_result_needs_neither_the_gil_nor_the_life_of_its_process(single: Client, tmp_path: Path) -> None:
    def hold_gil() -> None:
        (tmp_path / str(os.getpid())).touch()
        ctypes.PyDLL(None).pause()

    first, second = single.map(lambda _: make(os.getpid()), range(2))
    wait([first, second])
    holding = single.submit(hold_gil)
    until(lambda: list(tmp_path.iterdir()))
    process = int(first.result()[0])
    os.kill(process, signal.SIGKILL)
    holding.cancel()
    assert single.submit(np.min, second).result() == process


def test_borrowed_segments_count_toward_the_limit() -> None:
    def hoard() -> None:
        _arrays = [np.ones(1 << 21) for _ in range(20)]
        time.sleep(30)

    with Client(n_workers=1, threads_per_worker=1, memory_limit="256MiB", set_as_default=False) as client:
        # Every process makes this call first, also those of further tries.
        client.run(np.ones, 1 << 21)
        with pytest.raises(ProcessEnded, match="memory limit"):
            client.submit(hoard).result()


def test_an_environment_variable_disables_shared_arrays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STARLING_SHARED_ARRAYS", "0")
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        assert client.submit(lambda array: segment_of(array + 1), client.submit(make, 1)).result() == 0


def combine(left: Any, right: Any, length: int, accident: str, marker: Path) -> Any:
    assert all(array.min() == array.max() for array in (left, right))
    result = np.full(length, (3 * left[0] + right[0] + 1) % 1009)
    if accident == "mutate":
        left[::500] = -1
    elif accident == "keep":
        assert all((array == number).all() for array, number in kept())
        kept()[:] = [(left, left[0]), (result, result[0])]
    elif accident == "die" and not marker.exists():
        marker.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return result


def run_random_program(client: Client, seed: int, steps: int, folder: Path) -> None:
    chance = random.Random(seed)
    live = [(client.submit(make, number), number) for number in range(40)]
    for step in range(steps):
        (left, a), (right, b) = chance.sample(live, 2)
        length = chance.choice([LENGTH, LENGTH, 3 * LENGTH, chance.randrange(1, 4 * LENGTH)])
        (accident,) = chance.choices(["none", "mutate", "keep", "die"], [50, 30, 18, 2])
        future = client.submit(combine, left, right, length, accident, folder / f"{seed}-{step}")
        live[chance.randrange(len(live))] = future, (3 * a + b + 1) % 1009
    assert all((future.result() == number).all() for future, number in live)


def test_a_random_program_with_faults_and_little_memory(tmp_path: Path) -> None:
    with Client(n_workers=2, threads_per_worker=1, memory_limit="200MiB", set_as_default=False) as client:
        run_random_program(client, 1, 120, tmp_path)
