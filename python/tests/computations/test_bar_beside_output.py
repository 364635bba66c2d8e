"""In a terminal, a program's output reads as it would without the bar."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import TESTS
from terminal_emulator import ROWS, Emulator, emulated_terminal
from waiting import TIMEOUT_SECONDS, until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("program")]

PROGRAM = """
import os, sys, time
from starling import Client

def hold(gate, lines=0):
    while not os.path.exists(gate):
        time.sleep(0.02)
    for number in range(lines):
        print("task", end=" ")
        time.sleep(0.05)
        print(number)

with Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as client:
"""


@contextlib.contextmanager
def running(body: str, folder: Path, tells_size: bool = True) -> Iterator[tuple[Emulator, subprocess.Popen[bytes]]]:
    code = PROGRAM + textwrap.indent(textwrap.dedent(body), "    ")
    environment = {**os.environ, "TERM": "xterm", "PYTHONPATH": str(TESTS.parent), "STARLING_NO_BUILD_NOTE": "1"}
    with emulated_terminal(tells_size=tells_size) as (screen, device):
        command = [sys.executable, "-c", code]
        process = subprocess.Popen(command, stdout=device, stderr=device, cwd=folder, env=environment, process_group=0)
        try:
            yield screen, process
            process.wait(TIMEOUT_SECONDS)
        finally:
            process.kill()
            process.wait()


def has_bar(screen: Emulator) -> bool:
    return any("0 of 1 tasks" in line for line in screen.lines)


def test_an_unfinished_line_and_the_prints_of_a_task_stay_whole(tmp_path: Path) -> None:
    body = f"""
        print(*range({2 * ROWS}), sep="\\n")
        print("year 1999 ... ", end="", flush=True)
        client.gather(client.map(hold, ["gate"], lines={3 * ROWS}))
        print("year 2000 ... ", end="", flush=True)
        client.gather(client.map(time.sleep, [2.5]))
        print("ok")
    """
    with running(body, tmp_path) as (screen, _):
        until(lambda: has_bar(screen))
        assert screen.lines[-2] == "year 1999 ..."
        (tmp_path / "gate").touch()
    *lines, summary, last = screen.lines
    printed = [f"task {number}" for number in range(3 * ROWS)]
    assert lines == [*map(str, range(2 * ROWS)), f"year 1999 ... {printed[0]}", *printed[1:]]
    assert (summary[:7], last) == ("Done in", "year 2000 ... ok")
    assert screen.screen.margins is None


def test_the_bar_stays_away_from_tqdm(tmp_path: Path) -> None:
    body = """
        from tqdm import tqdm
        for _ in tqdm(range(1), bar_format="years {n} of {total}"):
            client.gather(client.map(time.sleep, [2.7]))
    """
    with running(body, tmp_path) as (screen, _):
        pass
    assert screen.lines == ["years 1 of 1"]
    assert "tasks" not in screen.text


def test_a_terminal_of_unknown_size_gets_only_the_last_line(tmp_path: Path) -> None:
    body = """
        client.gather(client.map(time.sleep, [2.7]))
        print("ok")
    """
    with running(body, tmp_path, tells_size=False) as (screen, _):
        pass
    summary, line = screen.lines
    assert (summary[:7], line, screen.frames) == ("Done in", "ok", [])


def test_a_suspended_or_killed_program_gives_the_last_row_back(tmp_path: Path) -> None:
    with running('client.gather(client.map(hold, ["gate"]))', tmp_path) as (screen, process):
        until(lambda: len(screen.frames) > 2)
        os.killpg(process.pid, signal.SIGTSTP)
        until(lambda: screen.screen.margins is None and not screen.lines)
        os.killpg(process.pid, signal.SIGCONT)
        frames = len(screen.frames)
        until(lambda: len(screen.frames) > frames + 2)
        process.kill()
    assert (screen.screen.margins, screen.lines) == (None, [])
