"""Graceful retirement of workers: at the end of their lifetime, and on signals from batch systems and terminals."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, secede, wait, worker_client

pytestmark = pytest.mark.full_program

PYTHON = ("--python", sys.executable)
BEYOND_TIME_LIMIT = 70
"""Longer than a retiring worker waits without a running task."""


def wait_at_gate(folder: Path, nbytes: int = 1) -> bytes:
    with (folder / "runs").open("a") as runs:
        runs.write("x")
    until((folder / "gate").exists)
    return bytes(nbytes)


def wait_in_program(folder: Path) -> int:
    script = "echo >>runs; until [ -e gate ]; do sleep 0.05; done"
    return subprocess.run(["sh", "-c", script], cwd=folder, check=True).returncode


def wait_for_log(nodes: Nodes, name: str, text: str, times: int = 1) -> None:
    until(lambda: (nodes.folder / f"{name}.log").read_text().count(text) >= times)


def signal_job(first: int, number: int) -> None:
    """Signals a process and all its descendants."""
    listed = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
    parents = {int(pid): int(parent) for pid, parent in map(str.split, listed.splitlines())}
    job = [first]
    for parent in job:
        job += [pid for pid in parents if parents[pid] == parent]
    for pid in job:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            assert pid != first


@pytest.fixture
def node_client(nodes: Nodes) -> Iterator[Client]:
    with nodes.client() as client:
        yield client


def test_the_only_worker_finishes_its_task_after_its_lifetime_and_begins_no_other(
    nodes: Nodes, node_client: Client, tmp_path: Path
) -> None:
    running = node_client.submit(wait_at_gate, tmp_path, 5_000_000, priority=1)
    queued = node_client.map(lambda _: wait_at_gate(tmp_path), range(3))
    # On a slow machine, the lifetime may be over before the task begins.
    for seconds in (2, 8, 32):
        nodes.start_worker("old", options=[*PYTHON, "--lifetime", f"{seconds}s"])
        until(lambda: (tmp_path / "runs").exists() or nodes.processes["old"].poll() is not None)
        if (tmp_path / "runs").exists():
            break
    wait_for_log(nodes, "old", "the lifetime of this node is over")
    with pytest.raises(subprocess.TimeoutExpired):
        nodes.processes["old"].wait(3)
    (tmp_path / "gate").touch()
    assert len(running.result(timeout=TIMEOUT_SECONDS)) == 5_000_000
    assert nodes.processes["old"].wait(TIMEOUT_SECONDS) == 0
    assert (tmp_path / "runs").read_text() == "x"
    nodes.start_worker("new")
    assert node_client.gather(queued) == [b"\0"] * 3


@pytest.mark.parametrize("is_terminated", [False, True])
def test_a_warned_worker_waits_for_its_task_until_sigterm(
    nodes: Nodes, node_client: Client, tmp_path: Path, is_terminated: bool
) -> None:
    nodes.start_worker("old")
    running = node_client.submit(wait_at_gate, tmp_path, 1_000_000)
    until((tmp_path / "runs").exists)
    for name in ("scheduler", "old"):
        nodes.processes[name].send_signal(signal.SIGUSR2)
    wait_for_log(nodes, "old", "leaving")
    if is_terminated:
        nodes.processes["old"].terminate()
        nodes.processes["old"].wait(TIMEOUT_SECONDS)
    nodes.start_worker("new")
    wait_for_log(nodes, "new", "is ready")
    (tmp_path / "gate").touch()
    assert nodes.processes["old"].wait(TIMEOUT_SECONDS) == 0
    assert node_client.submit(len, running).result() == 1_000_000
    assert (tmp_path / "runs").read_text() == "x" * (1 + is_terminated)


@pytest.mark.parametrize(
    ("name", "workers"), [("INT", 1), ("INT", 2), ("HUP", 2), ("USR1", 2), ("USR2", 1), ("XCPU", 1)]
)
def test_a_signal_to_all_processes_of_a_job_loses_nothing(
    nodes: Nodes, node_client: Client, tmp_path: Path, name: str, workers: int
) -> None:
    # Under `nohup` the worker would inherit that SIGHUP is ignored.
    action = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    nodes.start_worker("old", options=[*PYTHON, *(["--nworkers", "2"] if workers == 2 else [])])
    signal.signal(signal.SIGHUP, action)
    node_client.wait_for_workers(workers)
    values = [os.urandom(300_000) for _ in range(4)]
    scattered = node_client.scatter(values)
    running = [
        node_client.submit(wait_at_gate, tmp_path, workers=[worker], allow_other_workers=True, pure=False)
        for worker in node_client.nthreads()
    ]
    until(lambda: (tmp_path / "runs").exists() and len((tmp_path / "runs").read_text()) == workers)
    nodes.start_worker("new")
    node_client.wait_for_workers(workers + 1)
    signal_job(nodes.processes["old"].pid, signal.Signals[f"SIG{name}"])
    wait_for_log(nodes, "old", "leaving, once", workers)
    (tmp_path / "gate").touch()
    assert nodes.processes["old"].wait(TIMEOUT_SECONDS) == 0
    assert (node_client.gather(running), node_client.gather(scattered)) == ([b"\0"] * workers, values)
    assert (tmp_path / "runs").read_text() == "x" * workers


def test_a_task_whose_program_is_interrupted_with_the_job_runs_again(
    nodes: Nodes, node_client: Client, tmp_path: Path
) -> None:
    nodes.start_worker("old")
    running = node_client.submit(wait_in_program, tmp_path)
    until((tmp_path / "runs").exists)
    nodes.start_worker("new")
    node_client.wait_for_workers(2)
    signal_job(nodes.processes["old"].pid, signal.SIGINT)
    until(lambda: running.done() or len((tmp_path / "runs").read_text()) == 2)
    (tmp_path / "gate").touch()
    assert running.result() == 0


def test_a_second_ctrl_c_stops_several_workers_at_once(nodes: Nodes, node_client: Client, tmp_path: Path) -> None:
    nodes.start_worker("old", options=[*PYTHON, "--nworkers", "2"])
    running = node_client.submit(wait_at_gate, tmp_path)
    until((tmp_path / "runs").exists)
    nodes.start_worker("new")
    node_client.wait_for_workers(3)
    nodes.processes["old"].send_signal(signal.SIGINT)
    wait_for_log(nodes, "old", "press Ctrl-C again")
    wait_for_log(nodes, "old", "leaving, once", 2)
    nodes.processes["old"].send_signal(signal.SIGINT)
    assert nodes.processes["old"].wait(TIMEOUT_SECONDS) == 0
    wait_for_log(nodes, "old", "stopping at once")
    assert not running.done()


def test_a_worker_under_nohup_stays(nodes: Nodes, node_client: Client) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        nodes.start_worker("kept")
    finally:
        signal.signal(signal.SIGHUP, before)
    node_client.wait_for_workers(1)
    nodes.processes["kept"].send_signal(signal.SIGHUP)
    assert node_client.submit(abs, -1).result(timeout=TIMEOUT_SECONDS) == 1
    assert "leaving" not in (nodes.folder / "kept.log").read_text()


def test_a_local_cluster_survives_a_warning_to_its_job() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        wait(kept := client.scatter(7))
        for number in (signal.SIGUSR1, signal.SIGINT):
            signal_job(client.submit(os.getppid, pure=False).result(), number)
        assert client.submit(abs, kept).result() == 7


def work_seceded(folder: Path) -> int:
    secede()
    return len(wait_at_gate(folder))


def wait_for_child(folder: Path, child_folder: Path, is_seceded: bool = False) -> int:
    wait_at_gate(folder)
    if is_seceded:
        secede()
    with worker_client() as client:
        return len(client.submit(wait_at_gate, child_folder).result())


def warn(nodes: Nodes, name: str) -> None:
    nodes.processes[name].send_signal(signal.SIGUSR1)
    wait_for_log(nodes, name, "leaving, once")


@pytest.mark.parametrize("seconds", [4, BEYOND_TIME_LIMIT])
def test_the_only_worker_finishes_a_seceded_task(
    nodes: Nodes, node_client: Client, tmp_path: Path, seconds: int
) -> None:
    nodes.start_worker("old")
    running = node_client.submit(work_seceded, tmp_path)
    until((tmp_path / "runs").exists)
    warn(nodes, "old")
    with pytest.raises(subprocess.TimeoutExpired):
        nodes.processes["old"].wait(seconds)
    (tmp_path / "gate").touch()
    assert running.result(timeout=TIMEOUT_SECONDS) == 1
    assert nodes.processes["old"].wait(TIMEOUT_SECONDS) == 0


@pytest.mark.parametrize("is_seceded", [False, True])
def test_the_only_worker_abandons_a_task_whose_subtask_cannot_run(
    nodes: Nodes, node_client: Client, tmp_path: Path, is_seceded: bool
) -> None:
    nodes.start_worker("old")
    wait(kept := node_client.submit(bytes, 500_000))
    parent = node_client.submit(wait_for_child, tmp_path, tmp_path, is_seceded)
    until((tmp_path / "runs").exists)
    warn(nodes, "old")
    # The worker logs its line just before it stops beginning tasks.
    time.sleep(1)
    (tmp_path / "gate").touch()
    assert nodes.processes["old"].wait(TIMEOUT_SECONDS) == 0
    assert not parent.done()
    nodes.start_worker("new")
    assert (parent.result(timeout=TIMEOUT_SECONDS), len(kept.result())) == (1, 500_000)


@pytest.mark.parametrize("leaving", [["old"], ["old", "other"]], ids="+".join)
def test_a_parent_waits_for_its_child_on_another_worker_beyond_the_timeout(
    nodes: Nodes, node_client: Client, tmp_path: Path, leaving: list[str]
) -> None:
    (child := tmp_path / "child").mkdir()
    nodes.start_worker("old")
    parent = node_client.submit(wait_for_child, tmp_path, child)
    until((tmp_path / "runs").exists)
    warn(nodes, "old")
    nodes.start_worker("other")
    wait_for_log(nodes, "other", "is ready")
    (tmp_path / "gate").touch()
    until((child / "runs").exists)
    for name in leaving[1:]:
        warn(nodes, name)
    with pytest.raises(subprocess.TimeoutExpired):
        nodes.processes["old"].wait(BEYOND_TIME_LIMIT)
    (child / "gate").touch()
    assert parent.result(timeout=TIMEOUT_SECONDS) == 1
    assert [nodes.processes[name].wait(TIMEOUT_SECONDS) for name in leaving] == [0] * len(leaving)
    assert [(folder / "runs").read_text() for folder in (tmp_path, child)] == ["x", "x"]


def actions_in_child() -> str:
    """The signals that a forked child blocks or does not treat as usual."""
    reading, writing = os.pipe()
    if (pid := os.fork()) == 0:
        usual = (signal.SIG_DFL, signal.SIG_IGN, signal.default_int_handler)
        caught = {number for number in signal.valid_signals() if signal.getsignal(number) not in (*usual, None)}
        os.write(writing, repr(sorted(caught | signal.pthread_sigmask(signal.SIG_BLOCK, []))).encode())
        os._exit(0)
    os.waitpid(pid, 0)
    os.close(writing)
    with open(reading) as pipe:
        return pipe.read()


def signal_new_child(number: int) -> int:
    if (pid := os.fork()) == 0:
        time.sleep(TIMEOUT_SECONDS)
        os._exit(0)
    os.kill(pid, number)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def test_a_forked_child_has_the_usual_signal_actions(nodes: Nodes, node_client: Client) -> None:
    nodes.start_worker("worker")
    assert node_client.submit(actions_in_child).result() == "[]"
    assert node_client.submit(signal_new_child, signal.SIGUSR1).result() == -signal.SIGUSR1
