"""Termination of worker processes."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, Lock, get_client

pytestmark = [pytest.mark.own_cluster, pytest.mark.slow]


def hold_the_gil(pid_file: Path | None = None) -> None:
    """Keeps the GIL for years."""
    if pid_file is not None:
        pid_file.write_text(str(os.getpid()))
    re.fullmatch("(a+)+b", "a" * 80)


def start_a_command(pid_file: Path, crashes: bool) -> None:
    pid_file.write_text(str(subprocess.Popen(["sleep", "600"]).pid))
    if crashes:
        os._exit(3)
    time.sleep(600)


def read_pid(pid_file: Path) -> int:
    until(lambda: pid_file.exists() and pid_file.read_text())
    return int(pid_file.read_text())


def has_exited(process: int) -> bool:
    """True also for a zombie process."""
    try:
        return ") Z " in Path(f"/proc/{process}/stat").read_text()
    except OSError:
        return True


def test_a_task_that_holds_the_gil_dies_with_its_killed_node(tmp_path: Path) -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        node = client.submit(os.getppid).result()
        _running = client.submit(hold_the_gil, tmp_path / "process")
        process = read_pid(tmp_path / "process")
        os.kill(node, signal.SIGKILL)
        until(lambda: has_exited(process))


@pytest.mark.parametrize("crashes", [False, True])
def test_a_command_ends_with_the_process_of_its_task(client: Client, tmp_path: Path, crashes: bool) -> None:
    future = client.submit(start_a_command, tmp_path / "process", crashes)
    command = read_pid(tmp_path / "process")
    future.cancel()
    client.stop_unneeded_calls()
    until(lambda: has_exited(command))


def wait_for_a_gil_holder() -> str:
    return type(get_client().submit(hold_the_gil, task_timeout=1, pure=False).exception()).__name__


def test_a_timeout_kills_a_task_that_blocks_another_in_its_process() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        assert client.submit(wait_for_a_gil_holder).result(TIMEOUT_SECONDS) == starling.TaskTimeout.__name__


def continue_after_cancellation(runs: Path) -> None:
    with runs.open("a") as file:
        file.write("x")
    get_client().submit(time.sleep, 600, task_timeout=0.1, pure=False).exception()
    # Longer than the node waits for an answer.
    time.sleep(4)


def test_a_process_that_acknowledges_a_cancellation_survives(tmp_path: Path) -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        client.submit(continue_after_cancellation, tmp_path / "runs").result(TIMEOUT_SECONDS)
    assert (tmp_path / "runs").read_text() == "x"


def pass_the_lock(number: int, folder: Path) -> int:
    (folder / str(number)).touch()
    with Lock("passed"):
        return number


def test_more_tasks_wait_for_a_lock_than_a_node_has_slots(tmp_path: Path) -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        with Lock("passed", client):
            futures = client.map(pass_the_lock, range(300), folder=tmp_path)
            until(lambda: len(os.listdir(tmp_path)) >= 255)
            with pytest.raises(TimeoutError):
                starling.wait(futures, timeout=2, return_when="FIRST_COMPLETED")
        assert client.gather(futures) == list(range(300))
