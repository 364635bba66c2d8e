"""The processes of tasks are forked from one that has imported the packages."""

import os
import signal
import sys
import time

import psutil
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, KilledWorker
from starling._clusters.deploy.shared_imports import _FORK_SAFE

pytestmark = [pytest.mark.linux_only, pytest.mark.slow]


def start(imports="numpy.random,no_such_package", **options):
    return Client(n_workers=2, threads_per_worker=1, set_as_default=False, env={"STARLING_IMPORTS": imports}, **options)


def describe():
    """The process, whether it is forked, and a random number."""
    is_forked = "--fork-server" in psutil.Process().parent().cmdline()
    assert is_forked == ("numpy.random" in sys.modules)
    assert (os.getpgrp(), signal.getsignal(signal.SIGUSR1) is signal.SIG_IGN) == (os.getpid(), False)
    return os.getpid(), is_forked, __import__("numpy").random.random()


def test_workers_share_the_imports_but_no_random_state_and_leave_no_process():
    with start() as client:
        (first, *_), (second, *_) = described = list(client.run(describe).values())
        assert [it[1] for it in described] == [True, True]
        assert described[0][2] != described[1][2]
        server = psutil.Process(first).parent()
        processes = [server, psutil.Process(first), psutil.Process(second)]
        assert processes[2].parent() == server
    until(lambda: not any(it.is_running() and it.status() != psutil.STATUS_ZOMBIE for it in processes))


def test_a_crash_is_reported_with_its_status_and_a_cancelled_process_is_reaped():
    with start() as client:
        with pytest.raises(KilledWorker, match=r"SIGSEGV|signal 11"):
            client.submit(lambda: os.kill(os.getpid(), signal.SIGSEGV)).result()
        with pytest.raises(KilledWorker, match="7"):
            client.submit(os._exit, 7).result()
        process = psutil.Process(client.submit(describe).result()[0])
        server = process.parent()
        with pytest.raises(TimeoutError):
            client.submit(time.sleep, TIMEOUT_SECONDS, task_timeout=0.2).result()
        until(lambda: all(it.status() != psutil.STATUS_ZOMBIE for it in server.children()))


def test_a_job_outlives_the_server():
    with start() as client:
        server = psutil.Process(client.submit(describe).result()[0]).parent()
        futures = client.map(lambda number: time.sleep(0.05) or number, range(20))
        server.kill()
        assert client.gather(futures) == list(range(20))
        assert client.submit(lambda: "--fork-server" in psutil.Process().cmdline()).result() is False


def test_after_a_restart_or_with_own_variables_a_process_starts_by_itself():
    with start() as client:
        assert client.submit(describe, cores=1).result()[1] is False
        client.restart()
        assert client.submit(describe).result()[1] is False


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("import threading, time; threading.Thread(target=time.sleep, args=(99,)).start()", "started a thread"),
        ("1 / 0", "raised ZeroDivisionError"),
        ("import numpy; models = [{'noise': numpy.random.default_rng().normal}]", "created a random generator"),
        ("import random; draw = random.Random().random", "created a random generator"),
        ("import numpy; numpy.random.seed(1)", "seeded or used a global random generator"),
        ("table = open(__file__)", "unsafe.py' open"),
        ("import mmap; scratch = mmap.mmap(-1, 4096)", "mapped shared memory"),
    ],
)
def test_a_package_that_leaves_state_or_fails_is_not_forked(source, reason, tmp_path, monkeypatch, capfd):
    (tmp_path / "unsafe.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    with start("numpy.random,unsafe") as client:
        assert client.submit(describe).result()[1] is False
    assert reason in capfd.readouterr().err


def test_the_default_packages_are_forked():
    with start(",".join(["dask.array", *_FORK_SAFE, "zarr", "flox.xarray", "starling._blocks.interpreter"])) as client:
        assert client.submit(describe).result()[1] is True


@pytest.fixture
def start_with_optional(tmp_path, monkeypatch):
    """Starts a cluster whose optional module has this source. A held server is ready once the file `go` exists."""

    def start_cluster(source, is_held=False):
        gate = f"import os, time\nwhile not os.path.exists({str(tmp_path / 'go')!r}): time.sleep(0.01)"
        (tmp_path / "required.py").write_text(gate if is_held else "")
        (tmp_path / "optional.py").write_text(f"import pathlib, time; folder = pathlib.Path(__file__).parent\n{source}")
        monkeypatch.syspath_prepend(tmp_path)
        monkeypatch.setenv("STARLING_OPTIONAL_IMPORTS", "optional")
        return start("numpy.random,required,optional")

    return start_cluster


def has_optional():
    return "optional" in sys.modules


def test_later_forks_have_the_optional_imports(start_with_optional, tmp_path):
    with start_with_optional("(folder / 'imported').touch()") as client:
        until((tmp_path / "imported").exists)
        assert client.submit(has_optional).result()
        assert client.submit(describe).result()[1] is True


def test_an_optional_import_that_hangs_delays_neither_the_first_task_nor_the_end(start_with_optional, tmp_path):
    with start_with_optional("(folder / 'begun').touch(); time.sleep(9999)", is_held=True) as client:
        first_task = client.submit(os.getpid)
        until(lambda: any(client.processing().values()))
        (tmp_path / "go").touch()
        process = psutil.Process(first_task.result())
        server = process.parent()
        until((tmp_path / "begun").exists)
    until(lambda: not server.is_running() or server.status() == psutil.STATUS_ZOMBIE)


def test_an_optional_import_with_a_hazard_ends_the_forking(start_with_optional, tmp_path, capfd):
    with start_with_optional("table = open(__file__); (folder / 'imported').touch()") as client:
        until((tmp_path / "imported").exists)
        assert client.submit(describe).result()[1] is False
    assert "optional.py' open" in capfd.readouterr().err


def test_a_forked_process_counts_only_for_its_own_worker():
    def hold():
        sys.held = b"x" * (400 << 20)

    with start() as client:
        first, second = sorted(client.run(describe))
        client.submit(hold, workers=first).result()

        def megabytes(worker):
            return client.scheduler_info()["workers"][worker]["metrics"]["memory"] >> 20

        until(lambda: megabytes(first) >= 400)
        assert megabytes(second) < 200
