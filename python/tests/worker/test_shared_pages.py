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
def forks(program, tmp_path):
    """A worker whose processes share 200 MB, so that three would exceed its limit if each counted them."""
    (tmp_path / "ballast.py").write_text("data = bytearray(b'x') * 200_000_000\n")
    path = os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])])
    environment = {"STARLING_IMPORTS": "ballast", "PYTHONPATH": path}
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
