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

import dask
import numpy as np
import pytest
from waiting import until

from starling import Client, ProcessEnded, wait

pytestmark = [pytest.mark.linux_only, pytest.mark.slow]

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


def process_global_list() -> list[Any]:
    """A list that outlives a task."""
    return vars(sys).setdefault("kept_arrays", [])


def churn(client: Client) -> None:
    """Runs tasks that overwrite the free segments."""
    for _ in range(2):
        wait(client.map(make, [-1] * 4, pure=False))


@pytest.fixture(scope="module")
def cluster() -> Iterator[Client]:
    with Client(n_workers=1, threads_per_worker=1, memory_limit="512MiB", set_as_default=False) as client:
        yield client


@pytest.fixture
def warm_client(cluster: Client) -> Client:
    """A client whose only worker process already allocates arrays of `LENGTH` in segments."""
    churn(cluster)
    return cluster


def test_a_result_is_read_where_it_was_computed_and_its_memory_is_reused(warm_client: Client) -> None:
    def step(before: tuple[Any, list[int]]) -> tuple[Any, list[int]]:
        array, segments = before
        assert not segments or segments[-1] == segment_of(array) != 0
        after = array + 1
        return after, [*segments, segment_of(after)]

    future = warm_client.submit(lambda: (make(0), []))
    for _ in range(40):
        wait(future := warm_client.submit(step, future))
    array, segments = future.result()
    assert (array == 40).all()
    assert len(set(segments)) < 20


def test_no_task_sees_what_another_has_changed(warm_client: Client) -> None:
    def make_and_keep() -> Any:
        process_global_list().append(make(2))
        return process_global_list()[-1]

    results = [warm_client.submit(make, 1), warm_client.submit(make_and_keep)]
    warm_client.submit(
        lambda arrays: [array.fill(9) for array in (*arrays, process_global_list().pop())], results
    ).result()
    assert warm_client.gather(warm_client.map(np.max, results)) == [1, 2]


def test_arrays_outlive_their_futures_in_tasks_and_in_the_client(warm_client: Client) -> None:
    warm_client.submit(lambda array: process_global_list().append(array), warm_client.submit(make, 3)).result()
    fetched = warm_client.submit(make, 4).result()
    churn(warm_client)
    assert (warm_client.submit(lambda: process_global_list().pop().min()).result(), fetched.min()) == (3, 4)


def test_a_forked_child_has_arrays_of_its_own(warm_client: Client) -> None:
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

    array, child_exit_code = warm_client.submit(fork).result()
    assert (array.min(), array.max(), child_exit_code) == (2, 2, 5)


def test_arrays_in_segments_are_zeroed_and_resized_and_may_be_many(warm_client: Client) -> None:
    def work() -> None:
        make(7)
        zeros, grown = np.zeros(LENGTH), make(1)
        assert all(map(segment_of, (zeros, grown)))
        grown.resize(2 * LENGTH, refcheck=False)
        assert (zeros.any(), grown.sum()) == (False, LENGTH)
        assert [array.mean() for array in list(map(make, range(40)))] == list(range(40))

    warm_client.submit(work).result()


def test_a_result_needs_neither_the_gil_nor_the_life_of_its_process(warm_client: Client, tmp_path: Path) -> None:
    def hold_gil() -> None:
        (tmp_path / str(os.getpid())).touch()
        ctypes.PyDLL(None).pause()

    first, second = warm_client.map(lambda _: make(os.getpid()), range(2))
    wait([first, second])
    holding = warm_client.submit(hold_gil)
    until(lambda: list(tmp_path.iterdir()))
    process = int(first.result()[0])
    os.kill(process, signal.SIGKILL)
    holding.cancel()
    warm_client.stop_unneeded_calls()
    assert warm_client.submit(np.min, second).result() == process


def test_borrowed_segments_count_toward_the_limit() -> None:
    def hoard() -> None:
        _arrays = [np.ones(1 << 21) for _ in range(20)]
        time.sleep(30)

    with Client(n_workers=1, threads_per_worker=1, memory_limit="256MiB", set_as_default=False) as client:
        # Every process replays this call first, including those started for retries.
        client.run(np.ones, 1 << 21)
        with pytest.raises(ProcessEnded, match="memory limit"):
            client.submit(hoard).result()


def test_an_environment_variable_disables_shared_arrays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STARLING_SHARED_ARRAYS", "0")
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        assert client.submit(lambda array: segment_of(array + 1), client.submit(make, 1)).result() == 0


def test_skipping_all_passes_disables_shared_arrays() -> None:
    with dask.config.set({"starling.skip-passes": "all"}):
        client = Client(n_workers=1, threads_per_worker=1, set_as_default=False)
    with client:
        # Only a process that has imported Dask sees its settings.
        client.submit(dask.is_dask_collection, 1).result()
        assert client.submit(lambda array: segment_of(array + 1), client.submit(make, 1)).result() == 0


def combine(left: Any, right: Any, length: int, accident: str, marker: Path) -> Any:
    assert all(array.min() == array.max() for array in (left, right))
    result = np.full(length, (3 * left[0] + right[0] + 1) % 1009)
    if accident == "mutate":
        left[::500] = -1
    elif accident == "keep":
        assert all((array == number).all() for array, number in process_global_list())
        process_global_list()[:] = [(left, left[0]), (result, result[0])]
    elif accident == "die" and not marker.exists():
        marker.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return result


def run_random_program(client: Client, seed: int, steps: int, folder: Path) -> None:
    rng = random.Random(seed)
    live = [(client.submit(make, number), number) for number in range(40)]
    for step in range(steps):
        (left, a), (right, b) = rng.sample(live, 2)
        length = rng.choice([LENGTH, LENGTH, 3 * LENGTH, rng.randrange(1, 4 * LENGTH)])
        (accident,) = rng.choices(["none", "mutate", "keep", "die"], [50, 30, 18, 2])
        future = client.submit(combine, left, right, length, accident, folder / f"{seed}-{step}")
        live[rng.randrange(len(live))] = future, (3 * a + b + 1) % 1009
    assert all((future.result() == number).all() for future, number in live)


def test_a_random_program_with_faults_and_little_memory(tmp_path: Path) -> None:
    with Client(n_workers=2, threads_per_worker=1, memory_limit="200MiB", set_as_default=False) as client:
        run_random_program(client, 1, 120, tmp_path)
