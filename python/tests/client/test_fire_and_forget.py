"""Tasks that outlive their client."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from nodes import PYTHON_PATH, Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import fire_and_forget, get_client

LARGE_BYTES = 3_000_000


def export(name: str, folder: Path, *values: bytes) -> None:
    """Waits for the file `gate`, and adds a line to the file `completed_runs`."""
    (folder / f"begun-{name}").touch()
    until((folder / "gate").exists)
    with (folder / "ran").open("a") as file:
        print(name, sum(map(len, values)), file=file)


def completed_runs(folder: Path) -> list[str]:
    return sorted((folder / "ran").read_text().splitlines()) if (folder / "ran").exists() else []


def jobs_without_client(nodes: Nodes) -> list[object]:
    jobs = map(json.loads, nodes.run("jobs", "--output", "json").splitlines())
    return [job for job in jobs if not job["has_client"]]


PROGRAM = f"""
import os, signal, sys
from pathlib import Path
from starling import Client, fire_and_forget
from test_fire_and_forget import export

address, folder, ending = sys.argv[1], Path(sys.argv[2]), sys.argv[3]
client = Client(address, secret_file=str(folder / "secret"), timeout={TIMEOUT_SECONDS})
large = os.urandom({LARGE_BYTES})
fire_and_forget(client.submit(export, "scattered", folder, client.scatter(bytes(7))))
fire_and_forget(client.submit(export, "computed", folder, client.submit(bytes, 5)))
fire_and_forget(client.submit(export, "argument", folder, large))
fire_and_forget(client.map(lambda name: export(name, folder, large), ["closure-1", "closure-2"]))
held = client.submit(export, "held", folder, priority=-1)
if ending == "close":
    client.close()
elif ending == "kill":
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.parametrize("ending", ["close", "exit", "kill"])
def test_tasks_run_with_their_inputs_after_the_program_has_ended(nodes: Nodes, ending: str) -> None:
    nodes.start_worker("a")
    with nodes.client() as client:
        client.wait_for_workers(1, timeout=TIMEOUT_SECONDS)
        command = [sys.executable, "-c", PROGRAM, nodes.address, str(nodes.folder), ending]
        completed = subprocess.run(command, env={**os.environ, "PYTHONPATH": PYTHON_PATH}, timeout=TIMEOUT_SECONDS)
        assert completed.returncode == (-signal.SIGKILL if ending == "kill" else 0)
        until(lambda: jobs_without_client(nodes))
        (nodes.folder / "gate").touch()
        until(lambda: not jobs_without_client(nodes))
        sizes = {"argument": LARGE_BYTES, "closure-1": LARGE_BYTES, "closure-2": LARGE_BYTES, "computed": 5}
        assert completed_runs(nodes.folder) == [f"{name} {size}" for name, size in {**sizes, "scattered": 7}.items()]


def test_tasks_wait_for_the_first_worker_and_failures_are_logged(nodes: Nodes) -> None:
    (nodes.folder / "gate").touch()
    with nodes.client() as client:
        fire_and_forget([client.submit(export, "late", nodes.folder), client.submit(divmod, 1, 0)])
    until(lambda: jobs_without_client(nodes))
    nodes.start_worker("a")
    until(lambda: not jobs_without_client(nodes))
    assert completed_runs(nodes.folder) == ["late 0"]
    until(lambda: "ZeroDivisionError" in (nodes.folder / "scheduler.log").read_text())


def test_the_client_stays_until_a_worker_has_its_large_function(nodes: Nodes) -> None:
    (nodes.folder / "gate").touch()
    folder, large = nodes.folder, os.urandom(LARGE_BYTES)
    with nodes.client() as client:
        fire_and_forget(client.submit(lambda: export("large", folder, large)))
        nodes.start_worker("a")
    until(lambda: completed_runs(folder))
    assert completed_runs(folder) == [f"large {LARGE_BYTES}"]


def fire_and_exit(folder: Path) -> None:
    if not (folder / "fired").exists():
        (folder / "fired").touch()
        fire_and_forget(get_client().submit(export, "nested", folder))
        os._exit(1)


def test_tasks_outlive_the_process_of_the_task_that_has_fired_them(nodes: Nodes) -> None:
    (nodes.folder / "gate").touch()
    nodes.start_worker("a")
    with nodes.client() as client:
        client.submit(fire_and_exit, nodes.folder).result(TIMEOUT_SECONDS)
        until(lambda: completed_runs(nodes.folder))
    assert completed_runs(nodes.folder) == ["nested 0"]


def restart_scheduler(nodes: Nodes) -> None:
    nodes.kill("scheduler")
    nodes.start_scheduler()


def test_a_restarted_scheduler_continues_the_tasks_without_their_client(nodes: Nodes) -> None:
    nodes.start_worker("a")
    log = nodes.folder / "data" / "quorum" / "log"
    with nodes.client() as client:
        value = client.scatter(bytes(7))
        fire_and_forget([client.submit(export, f"task-{number}", nodes.folder, value) for number in range(4)])
        until((nodes.folder / "begun-task-0").exists)
    until(lambda: b"task-3" in log.read_bytes())
    restart_scheduler(nodes)
    until(lambda: "worker joined" in (nodes.folder / "scheduler.log").read_text() and jobs_without_client(nodes))
    (nodes.folder / "gate").touch()
    until(lambda: not jobs_without_client(nodes))
    assert completed_runs(nodes.folder) == [f"task-{number} 7" for number in range(4)]


def test_a_client_resends_the_tasks_to_a_restarted_scheduler(nodes: Nodes) -> None:
    with nodes.client() as client:
        fire_and_forget(client.submit(export, "restored", nodes.folder))
        client.who_has()
        restart_scheduler(nodes)
    until(lambda: jobs_without_client(nodes))
    (nodes.folder / "gate").touch()
    nodes.start_worker("a")
    until(lambda: not jobs_without_client(nodes))
    assert completed_runs(nodes.folder) == ["restored 0"]
