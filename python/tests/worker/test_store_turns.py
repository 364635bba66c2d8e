"""How many tasks a process takes while they wait for a store, and the pages of remote files."""

import queue
import random
import threading

import pytest

from starling._dask_compat.page_cache import PageCache
from starling._dask_compat.remote_access import RemoteAccess
from starling._worker.store_waits import depth
from starling._worker.store_waits.turns import Turns

GIB = 2**30


def count_admitted(cost, memory_share, finished=20):
    """Starts a task whenever the last one has given up its slot, as a node does. None of them gets a response."""
    turns = Turns(lambda kind, number: None, memory_share)
    history = depth.TaskHistory()
    history.enter_period(1)
    for _ in range(finished):
        history.record(cost)
    keeps_slot = queue.SimpleQueue()
    responded = threading.Event()

    def run(number):
        turns.begin(number)
        task = turns.current()
        task.history = history
        turns.leave(task, RemoteAccess(None))
        keeps_slot.put(task.has_slot)
        responded.wait()
        turns.resume(task, 0)
        turns.end()

    threads = []
    while not threads or not keeps_slot.get(timeout=60):
        threads.append(threading.Thread(target=run, args=(len(threads),), daemon=True))
        threads[-1].start()
    responded.set()
    for thread in threads:
        thread.join()
    return len(threads)


@pytest.mark.parametrize(
    ("cost", "memory_share", "expected"),
    [
        (depth.Cost(0.25, 0.125, 1000), 64 * GIB, 5),
        (depth.Cost(1, 0.001, 1000), 64 * GIB, depth.DEPTH_MAX),
        (depth.Cost(0.1, 60, 1000), 64 * GIB, 1),
        (depth.Cost(1, 0.001, GIB // 32), 64 * GIB, 8),
        (depth.Cost(1, 0.001, GIB), 64 * GIB, 6),
        (depth.Cost(1, 0.001, 5 * GIB), 64 * GIB, 3),
        pytest.param(depth.Cost(1, 0.001, 1000), 10**6, 1, marks=pytest.mark.linux_only),
    ],
)
def test_a_process_takes_the_tasks_that_cover_its_waits_and_fit_its_memory(cost, memory_share, expected):
    assert count_admitted(cost, memory_share) == expected


def test_it_starts_slowly():
    assert [count_admitted(depth.Cost(1, 0.001, 1000), 64 * GIB, finished) for finished in range(3)] == [2, 8, 12]


def test_pages_have_the_bytes_of_their_version():
    rng = random.Random(0)
    for version in range(6):
        data = rng.randbytes(rng.choice([100, 2**20, 3_000_001]))
        cache = PageCache("bytes", version, len(data), lambda start, stop, data=data: data[start:stop])
        for _ in range(40):
            start = rng.randrange(len(data) + 10)
            stop = start + rng.choice([0, 8, 2**18, 700_000])
            assert cache.lookup(start, stop) in (None, data[start:stop])
            assert cache._fetch(start, stop) == data[start:stop]
