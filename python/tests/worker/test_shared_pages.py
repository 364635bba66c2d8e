"""Pages that processes share with their fork server count once toward the memory limit."""

import os
import time

import psutil
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, KilledWorker

pytestmark = [pytest.mark.linux_only, pytest.mark.slow]

SLOTS = 8


@pytest.fixture
def environment(program, tmp_path):
    """That of a node whose processes share 200 MB."""
    (tmp_path / "ballast.py").write_text("data = bytearray(b'x') * 200_000_000\n")
    path = os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])])
    return {"STARLING_IMPORTS": "ballast", "PYTHONPATH": path}


@pytest.fixture
def forks(environment):
    """Three processes would exceed this worker's limit if each counted the shared pages."""
    options = {"n_workers": 1, "threads_per_worker": SLOTS, "memory_limit": "700MB", "dashboard_address": None}
    with Client(set_as_default=False, env=environment, **options) as client:
        yield client


def test_all_slots_run_at_once_and_the_metrics_count_the_pages_once(forks, tmp_path):
    def meet(folder, seconds):
        import sys

        assert "ballast" in sys.modules
        (folder / str(os.getpid())).touch()
        deadline = time.monotonic() + seconds
        while len(os.listdir(folder)) < SLOTS and time.monotonic() < deadline:
            time.sleep(0.05)
        return len(os.listdir(folder))

    forks.submit(abs, -1).result(TIMEOUT_SECONDS)
    (tmp_path / "met").mkdir()
    futures = forks.map(meet, [tmp_path / "met"] * SLOTS, seconds=TIMEOUT_SECONDS / 2, pure=False)
    assert forks.gather(futures) == [SLOTS] * SLOTS
    (worker,) = forks.scheduler_info()["workers"].values()
    assert worker["metrics"]["memory"] < 700e6


def test_the_workers_of_a_node_divide_the_pages(environment):
    options = {"n_workers": 4, "threads_per_worker": 1, "memory_limit": "200MB", "dashboard_address": None}
    with Client(set_as_default=False, env=environment, **options) as client:
        # A process over its limit is killed at the second poll.
        futures = [client.submit(time.sleep, 1, workers=[worker], pure=False) for worker in client.nthreads()]
        assert client.gather(futures) == [None] * 4


def test_a_fork_that_grows_is_killed(forks):
    def grow():
        kept = [bytearray(b"x") * 50_000_000 for _ in range(12)]
        time.sleep(TIMEOUT_SECONDS)
        return len(kept)

    with pytest.raises((KilledWorker, MemoryError), match="memory limit"):
        forks.submit(grow).result(TIMEOUT_SECONDS)


def test_pages_that_forks_overwrite_count_for_each(forks, tmp_path):
    def overwrite(log, done):
        import ballast

        with log.open("a") as file:
            file.write(f"{os.getpid()}\n")
        while len(log.read_text().split()) < 4:
            time.sleep(0.05)
        memoryview(ballast.data)[::4096] = b"y" * len(range(0, len(ballast.data), 4096))
        while not done.exists():
            time.sleep(0.05)

    log, done = tmp_path / "log", tmp_path / "done"
    log.touch()
    futures = forks.map(overwrite, [log] * 4, done=done, pure=False)
    # Four copies exceed the limit, although no resident size has changed.
    until(lambda: not all(psutil.pid_exists(int(process)) for process in log.read_text().split()))
    done.touch()
    assert forks.gather(futures) == [None] * 4
