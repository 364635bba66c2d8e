"""Coverage and debuggers see the tasks of a local cluster, and showing a client needs no other thread."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from typing import Any

import pytest
from debug_editor import DebuggedProcess, Editor, debugging
from nodes import TESTS
from user_program import write_files
from waiting import TIMEOUT_SECONDS, until

from starling import Client

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("program")]

MODEL = """\
def scale(x):
    return 2 * x

def shift(x):
    return x + 1
"""
LINE_IN_SCALE = 2
PROGRAM = """\
import os, time
import model
from starling import Client

def wait_for(path):
    while not os.path.exists(path):
        time.sleep(0.02)

if __name__ == "__main__":
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, {options}) as client:
"""


def write_program(folder: Path, body: str, options: str = "") -> Path:
    program = PROGRAM.format(options=options) + textwrap.indent(textwrap.dedent(body).strip(), 8 * " ")
    write_files(folder, {"model.py": MODEL, "job.py": program + "\n"})
    return folder / "job.py"


def run_python(folder: Path, *arguments: str, commands: str = "") -> str:
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    options = {"cwd": folder, "env": environment, "input": commands, "timeout": TIMEOUT_SECONDS}
    ended = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, **options)
    assert ended.returncode == 0, ended.stderr
    return ended.stderr


@pytest.mark.parametrize(("concurrency", "missing"), [("multiprocessing", []), ("thread", [2, 5])])
def test_coverage_measures_tasks_if_it_is_told_to(tmp_path: Path, concurrency: str, missing: list[int]) -> None:
    body = """
        client.submit(model.scale, 1).result()
        client.submit(time.sleep, 600, task_timeout=0.1).exception()
        client.submit(model.shift, 1).result()
    """
    write_program(tmp_path, body)
    (tmp_path / "settings.ini").write_text(f"[run]\nconcurrency = {concurrency}\nparallel = true\ninclude = model.py\n")
    assert "Warning" not in run_python(tmp_path, "-m", "coverage", "run", "--rcfile=settings.ini", "job.py")
    run_python(tmp_path, "-m", "coverage", "combine")
    run_python(tmp_path, "-m", "coverage", "json")
    assert json.loads((tmp_path / "coverage.json").read_text())["files"]["model.py"]["missing_lines"] == missing


def test_coverage_keeps_the_later_lines_of_workers_that_began_alike(tmp_path: Path) -> None:
    body = """
        for worker, function in zip(client.scheduler_info()["workers"], [model.scale, model.shift]):
            client.submit(lambda: model.__name__, workers=[worker], pure=False).result()
            client.submit(function, 1, workers=[worker]).result()
    """
    program = write_program(tmp_path, body)
    program.write_text(program.read_text().replace("n_workers=1", "n_workers=2"))
    (tmp_path / ".coveragerc").write_text("[run]\nconcurrency = multiprocessing\nparallel = true\ninclude = model.py\n")
    for arguments in (["run", "job.py"], ["combine"], ["json"]):
        run_python(tmp_path, "-m", "coverage", *arguments)
    assert json.loads((tmp_path / "coverage.json").read_text())["files"]["model.py"]["missing_lines"] == []


@pytest.mark.parametrize("end_test", [pytest.fail, pytest.skip, pytest.xfail])
def test_the_outcomes_of_pytest_reach_the_test_from_a_task(client: Client, end_test: Any) -> None:
    with pytest.raises(end_test.Exception, match="in the task"):
        client.submit(lambda: end_test("in the task")).result()


@pytest.mark.parametrize("options", ["", "processes=False"])
def test_a_task_stops_at_a_breakpoint_and_does_not_time_out(tmp_path: Path, options: str) -> None:
    program = write_program(tmp_path, "assert client.submit(model.scale, 21, task_timeout=0.2).result() == 42", options)
    with debugging(program, tmp_path / "model.py", LINE_IN_SCALE) as editor:
        stop = editor.next_stop()
        assert stop.variables()["x"] == "21"
        time.sleep(1.5)
        stop.resume()
        editor.wait_for_success()
    assert "breakpoints in tasks are not hit" not in editor.output


def test_stop_restart_and_close_end_a_task_at_a_breakpoint(tmp_path: Path) -> None:
    body = """
        stop = lambda: (future.cancel(), client.stop_unneeded_calls())
        for number, end in enumerate([stop, client.restart, lambda: client.close(timeout=1)]):
            pid = client.submit(os.getpid, pure=False).result()
            future = client.submit(model.scale, number)
            wait_for(f"stopped-{number}")
            end()
            while os.path.exists(f"/proc/{pid}/fd/0"):
                time.sleep(0.02)
    """
    with debugging(write_program(tmp_path, body), tmp_path / "model.py", LINE_IN_SCALE) as editor:
        for number in range(3):
            editor.next_stop()
            (tmp_path / f"stopped-{number}").touch()
        editor.wait_for_success()


LISTENING_PROGRAM = """
import debugpy, time
from starling import Client, TaskTimeout
from starling._worker.stalled_requests import hedging

def wait_for_detachment():
    print("may hedge:", hedging._may_copy(None), flush=True)
    while watch()._is_debugged:
        time.sleep(0.02)
    print("may hedge:", hedging._may_copy(None), flush=True)

def watch():
    from starling import get_client
    return get_client()._session.program_watch

def hang(_):
    while True:
        time.sleep(0.02)

print(debugpy.listen(("127.0.0.1", 0))[1], flush=True)
debugpy.wait_for_client()
with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, processes=False) as client:
    hanging = client.submit(hang, client.submit(wait_for_detachment), task_timeout=0.2)
    print("submitted", flush=True)
    assert isinstance(hanging.exception(), TaskTimeout)
"""


def test_time_limits_and_hedging_return_when_the_debugger_detaches_during_a_wait(tmp_path: Path) -> None:
    program, output = tmp_path / "job.py", tmp_path / "output"
    program.write_text(LISTENING_PROGRAM)
    environment = {**os.environ, "PYTHONPATH": str(TESTS.parent)}
    with output.open("w") as file, subprocess.Popen([sys.executable, program], stdout=file, env=environment) as process:
        try:
            until(lambda: "\n" in output.read_text())
            with socket.create_connection(("127.0.0.1", int(output.read_text()))) as connection:
                streams = connection.makefile("rb"), connection.makefile("wb")
                session = DebuggedProcess(Editor(program, 1), *streams, "attach", {"justMyCode": True})
            until(lambda: "submitted" in output.read_text() and "may hedge" in output.read_text())
            session.send("disconnect")
            assert process.wait(TIMEOUT_SECONDS) == 0
        finally:
            process.kill()
    assert re.findall("True|False", output.read_text()) == ["False", "True"]


def test_a_debugger_that_cannot_follow_gets_one_warning_and_sees_the_client(tmp_path: Path) -> None:
    body = """
        client.submit(model.scale, 1).result()
        client.submit(model.scale, 2).result()
        cluster = client.cluster
        print("end")
    """
    program = write_program(tmp_path, body)
    with debugging(program, program, len(program.read_text().splitlines()), subProcess=False) as editor:
        stop = editor.next_stop()
        variables = stop.variables()
        stop.resume()
        editor.wait_for_success()
        until(lambda: "end" in editor.output)
    assert "workers=1, threads=1" in variables["client"]
    assert "1 workers" in variables["cluster"]
    assert "Resuming other threads" not in editor.output
    assert (editor.output.count("with processes=False"), editor.output.count("client.debug()")) == (1, 1)


def test_pdb_with_a_breakpoint_gets_the_warning(tmp_path: Path) -> None:
    write_program(tmp_path, "client.submit(model.scale, 1).result()")
    assert "processes=False" in run_python(
        tmp_path, "-m", "pdb", "job.py", commands="break model.py:2\ncontinue\nquit\n"
    )


def test_a_client_shows_itself_while_its_cluster_does_not_answer() -> None:
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, set_as_default=False) as client:
        until(lambda: "workers=1" in repr(client))
        shown, companion = repr(client), client.cluster._companion._process
        companion.send_signal(signal.SIGSTOP)
        try:
            assert repr(client) == shown
            with client._session._lock:
                assert repr(client) == shown
        finally:
            companion.send_signal(signal.SIGCONT)
