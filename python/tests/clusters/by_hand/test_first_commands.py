"""The first hour needs no manual, and ordinary surroundings do no harm."""

from __future__ import annotations

import os
import pty
import re
import secrets
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from machines import FIRST, WITH_PYTHON, Lab, eventually
from nodes import PYTHON_PATH

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]


def test_the_banner_has_a_client_and_a_worker_that_work(lab: Lab) -> None:
    ash = lab.machine("ash")
    scheduler = ash.starling("--role", "scheduler")
    _, *arguments = scheduler.line_with("compute too").rpartition(": ")[2].split()
    bare = ash.starling(*arguments).ready()
    assert bare.output.count("runs no Python tasks") == 1
    assert "--python PATH" in bare.line_with("runs no Python tasks")
    assert "runs no Python" not in scheduler.output + ash.starling(*arguments, *WITH_PYTHON).ready().output
    program = scheduler.line_with("Client(").partition(": ")[2] + "; print(client.submit(abs, -7).result())"
    assert ash.start(sys.executable, "-c", program).succeeds().splitlines()[-1] == "7"


def test_commands_that_watch_use_the_only_local_cluster(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    assert "no cluster is specified" in ash.starling("status").fails()
    secret = ash.write("elsewhere", secrets.token_hex(32))
    secret.chmod(0o600)
    ash.starling("--role", "scheduler", "--secret-file", "elsewhere").ready()
    ash.join("--secret-file", "elsewhere").ready()
    assert "ash leads" in ash.starling("status").succeeds()
    assert "no jobs" in ash.starling("jobs").succeeds()
    assert "is not known" in ash.starling("explain", "1.2").succeeds()
    assert "ash leads" in ash.starling("top", "--lines", "1").succeeds()
    assert f"http://{FIRST}:8787/#token=" in ash.starling("dashboard").succeeds()
    assert "no cluster is specified" in ash.starling("retire", "ash").fails()
    assert "no cluster is specified" in birch.starling("status").fails()
    second = ash.starling("--role", "scheduler", "--listen", "0.0.0.0:9000").ready()
    assert "several run on this machine" in ash.starling("status").fails()
    second.kill()
    ash.starling("status").succeeds()


def test_explain_lists_the_stuck_and_the_longest_tasks_of_a_job(lab: Lab) -> None:
    ash = lab.machine("ash")
    ash.starling("--threads", "2", "--name", "solo", *WITH_PYTHON).ready()
    program = """
        import time
        def crawl(): time.sleep(600)
        def follow(): time.sleep(600)
        def fit(parts): return sum(parts)
        parts = client.map(abs, range(30))
        client.gather(parts)
        futures = [client.submit(fit, parts, resources={"dongle": 1}), client.submit(crawl)]
        time.sleep(1)
        futures.append(client.submit(follow))
        print("submitted")
        time.sleep(600)
    """
    client = ash.python(program).says("submitted")
    (job,) = re.findall(r"^ *(\d+) +client", ash.starling("jobs").succeeds(), re.MULTILINE)

    def explanation() -> str:
        return ash.starling("explain", job).succeeds()

    eventually(lambda: re.search(r"for .*crawl.* solo.*\n  for .*follow", explanation()), client)
    assert re.search(r"stuck.*\n.*fit.*\n.*solo: has 0 of the resource dongle", explanation())
    assert "there is no job 1" in ash.starling("explain", "1").fails()


def test_the_doctor_is_short_and_names_the_workers_that_differ(lab: Lab) -> None:
    ash, birch, cedar, elm = lab.add("ash", "birch", "cedar", "elm")
    ash.starling("--role", "scheduler").ready()
    birch.join(*WITH_PYTHON).ready()
    healthy = birch.starling("doctor", "--join", FIRST, *WITH_PYTHON)
    healthy.exit_code()
    assert len(healthy.output.splitlines()) <= 24, healthy.output
    assert healthy.line_with("packages").startswith("ok ")
    cedar.write("old/numpy-1.1.dist-info/METADATA", "Name: numpy\nVersion: 1.1\n")
    cedar.join(*WITH_PYTHON, PYTHONPATH=f"{lab.home}/old:{PYTHON_PATH}").ready()
    elm.join().ready()
    doctor = birch.starling("doctor", "--join", FIRST, "--verbose", *WITH_PYTHON)
    assert doctor.line_with("numpy is 1.1 on cedar,").startswith("note ")
    assert doctor.line_with("no Python on elm").startswith("note ")
    assert len(doctor.output.splitlines()) > 50


@pytest.mark.parametrize("kind", ["terminal", "pipe"])
def test_a_task_prints_after_the_output_of_its_node_has_closed(lab: Lab, kind: str) -> None:
    ash = lab.machine("ash")
    reader, writer = pty.openpty() if kind == "terminal" else os.pipe()
    node = ash.starling("--threads", "1", *WITH_PYTHON, stdout=writer).ready()
    os.close(writer)
    program = """
        import os, subprocess
        def chatter():
            print("by Python")
            os.write(1, b"by a library\\n")
            subprocess.run(["echo", "by a command"], check=True)
            return "printed"
        print(client.submit(chatter, pure=False).result())
    """
    ash.python(program).succeeds()
    seen = b""
    while b"by a command" not in seen:
        seen += os.read(reader, 1024)
    os.close(reader)
    # Rust's tasks print to this.
    eventually(lambda: os.readlink(f"/proc/{node.popen.pid}/fd/1") == os.devnull, node)
    assert "printed" in ash.python(program).succeeds()
    assert "printed" in ash.python("client.restart()\n" + textwrap.dedent(program)).succeeds()


def test_a_completion_at_the_end_of_a_script_prints_no_traceback(program: str, tmp_path: Path) -> None:
    script = """
        import threading, time, starling

        def refuse(thread):
            raise RuntimeError("can't create new thread at interpreter shutdown")

        client = starling.Client(n_workers=0)
        future = client.submit(abs, -1)
        future.add_done_callback(print)
        # As Python 3.12 does once the main thread has ended.
        start, threading.Thread.start = threading.Thread.start, refuse
        future.cancel()
        threading.Thread.start = start
    """
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH, "STARLING_PROGRAM": program}
    command = [sys.executable, "-c", textwrap.dedent(script)]
    completed = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True)
    assert (completed.returncode, "Traceback" in completed.stderr) == (0, False), completed.stderr
