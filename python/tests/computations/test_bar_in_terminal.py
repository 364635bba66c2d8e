"""The automatic bar in a real terminal, its silence elsewhere, and an explicit `progress`."""

from __future__ import annotations

import contextlib
import re
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import dask
import dask.dataframe as dd
import fsspec
import pandas as pd
import pytest
from computation_tasks import SlowFileSystem, fetch, hold, nap
from interrupts import interrupted_when
from nodes import Nodes
from terminal_emulator import Emulator, emulated_terminal
from waiting import until

from starling import Client, progress, wait

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def terminal(columns: int = 120) -> Iterator[Emulator]:
    """Makes a pseudo-terminal the standard error."""
    with (
        emulated_terminal(columns) as (screen, device),
        open(device, "w", closefd=False) as stream,
        contextlib.redirect_stderr(stream),
    ):
        yield screen


@pytest.fixture(autouse=True)
def capable_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")


@contextlib.contextmanager
def meanwhile(action: Callable[[], None], gate: Path) -> Iterator[None]:
    """Runs an action on another thread, and then opens the gate."""

    def run() -> None:
        try:
            action()
        finally:
            gate.touch()

    thread = threading.Thread(target=run)
    thread.start()
    yield
    thread.join()


def open_when_shown(screen: Emulator, text: str, gate: Path) -> contextlib.AbstractContextManager[None]:
    return meanwhile(lambda: until(lambda: text in screen.text), gate)


def held_reduction(gate: Path) -> object:
    """Three tasks finish, one waits for the gate, and two follow it."""
    held = dask.delayed(hold)([dask.delayed(nap)(number, 0.1) for number in range(3)], gate)
    return [dask.delayed(sum)(held), dask.delayed(len)(held)]


def test_a_bar_shows_the_running_function_and_leaves_one_line(client: Client, tmp_path: Path) -> None:
    with terminal() as screen, open_when_shown(screen, "3 of 6 tasks", tmp_path / "gate"):
        started_at = time.monotonic()
        assert dask.compute(*held_reduction(tmp_path / "gate"), scheduler=client) == (3, 3)
        seconds = time.monotonic() - started_at
    assert any(re.fullmatch(r"\[#{10} {10}\] 3 of 6 tasks \| \d+ s \| hold", frame) for frame in screen.frames)
    assert len(screen.frames) <= 1 + 2 * (seconds - 2)
    (line,) = screen.lines
    assert re.fullmatch(r"Done in [\d.]+ s \| 6 tasks \| (\w+ [\d.]+ m?s, ){2}\w+ [\d.]+ m?s", line)
    assert "nap" in line


def test_a_bar_shows_the_time_left_and_ends_with_ctrl_c(client: Client) -> None:
    with terminal() as screen, interrupted_when(lambda: " left | nap" in screen.text):
        dask.compute([dask.delayed(nap)(number, 0.1) for number in range(2000)], scheduler=client)
    (line,) = screen.lines
    assert line.startswith("Stopped after")


@pytest.mark.parametrize(
    "block", [wait, lambda futures: futures[0].client.gather(futures), lambda futures: futures[0].result()]
)
def test_a_wait_for_futures_has_a_bar(client: Client, block: Callable[..., object], tmp_path: Path) -> None:
    with terminal(columns=18) as screen, open_when_shown(screen, "0 of 1 tasks", tmp_path / "gate"):
        block(client.map(hold, [1], gate=tmp_path / "gate"))
    assert max(map(len, screen.frames)) < 18
    assert screen.lines[0].startswith("Done in")


def test_a_wait_for_submitted_futures_counts_them_and_their_inputs(client: Client, tmp_path: Path) -> None:
    earlier = client.computations()[-1:]
    inputs = [client.submit(nap, number, 0.1, pure=False) for number in range(3)]
    with terminal() as screen, open_when_shown(screen, "3 of 4 tasks", tmp_path / "gate"):
        client.gather([client.submit(hold, inputs, tmp_path / "gate")])
    (line,) = screen.lines
    assert re.fullmatch(r"Done in [\d.]+ s \| 4 tasks \| .*hold.*", line)
    assert "nap" in line
    assert [each.number for each in client.computations()[-1:]] == [each.number for each in earlier]


def test_a_compute_behind_a_persist_counts_its_tasks_too(client: Client, tmp_path: Path) -> None:
    with terminal() as screen, open_when_shown(screen, "3 of 7 tasks", tmp_path / "gate"):
        persisted = client.persist(held_reduction(tmp_path / "gate"))
        assert dask.delayed(max)(*persisted).compute(scheduler=client) == 3
    (line,) = screen.lines
    assert re.match(r"Done in [^|]+ \| 2 computations \| 7 tasks \| .*hold", line)


@pytest.mark.parametrize("is_blocking", [True, False])
def test_ctrl_c_shows_no_frames_of_the_wait(client: Client, tmp_path: Path, is_blocking: bool) -> None:
    held = dask.delayed(hold)(1, tmp_path / "gate")
    with terminal() as screen, interrupted_when(lambda: screen.frames) as raised:
        held.compute(scheduler=client) if is_blocking else client.compute(held).result()
    (tmp_path / "gate").touch()
    *_, last = traceback.extract_tb(raised.tb)
    assert last.name == ("run_computation" if is_blocking else "wait_with_bar")


def test_a_timeout_erases_the_bar(client: Client, tmp_path: Path) -> None:
    (future,) = client.map(hold, [1], gate=tmp_path / "gate")
    with terminal() as screen, pytest.raises(TimeoutError):
        future.result(timeout=2.3)
    (tmp_path / "gate").touch()
    assert screen.frames
    assert screen.lines == []


def test_a_failure_ends_the_bar(client: Client) -> None:
    with terminal() as screen, pytest.raises(ValueError, match="cannot read"):
        dask.delayed(fetch)(dask.delayed(nap)("a", 2.3)).compute(scheduler=client)
    (line,) = screen.lines
    assert line.startswith("Failed after")


def test_the_setting_silences_the_bar_but_not_an_explicit_one(client: Client) -> None:
    with terminal() as screen, dask.config.set({"starling.progress": False}):
        dask.delayed(nap)(1, 2.3).compute(scheduler=client)
        progress(client.submit(abs, -1), notebook=False)
    assert "Done" not in screen.text
    assert screen.lines == [f"[{'#' * 40}] 1 of 1 tasks"]


def test_a_pipe_gets_nothing(client: Client, capfd: pytest.CaptureFixture[str]) -> None:
    dask.delayed(nap)(1, 2.3).compute(scheduler=client)
    assert capfd.readouterr() == ("", "")


def test_a_task_on_a_thread_of_the_program_draws_nothing() -> None:
    with Client(processes=False, n_workers=1, threads_per_worker=2) as client, terminal() as screen:
        client.submit(lambda: dask.delayed(nap)(1, 2.3).compute()).result()
    assert screen.text == ""


def test_a_bar_goes_on_under_a_new_leader(nodes: Nodes, tmp_path: Path) -> None:
    def fail_over() -> None:
        until(lambda: "3 of 6 tasks" in screen.text)
        nodes.kill("scheduler")
        frames = len(screen.frames)
        until(lambda: len(screen.frames) > frames + 1)
        nodes.start_scheduler()
        until(lambda: "at least 3 of 6 tasks" in screen.text)

    nodes.start_worker("worker")
    with nodes.client(), terminal() as screen, meanwhile(fail_over, tmp_path / "gate"):
        assert dask.compute(*held_reduction(tmp_path / "gate")) == (3, 3)
    assert "at least 3 of 6 tasks" in screen.text
    assert re.match(r"Done in .* \| 6 tasks \| ", screen.lines[-1])


@pytest.mark.parametrize("native", ["off", "on"])
def test_the_third_costly_read_gets_advice(client: Client, native: str, tmp_path: Path) -> None:
    pd.DataFrame({"a": range(4), "b": 1}).to_csv(tmp_path / "posts.csv", index=False)
    fsspec.register_implementation("slow", SlowFileSystem, clobber=True)
    frame = dd.read_csv(f"slow://{tmp_path}/posts.csv", blocksize=10)
    with terminal() as screen, dask.config.set({"scheduler": client, "starling.native": native}):
        frame.a.sum().compute()
        frame[frame.a > 1].b.max().compute()
        print("two reads", file=sys.stderr)
        frame.compute()
        frame.a.mean().compute()
    marker, advice = [line for line in screen.lines if not line.startswith("Done in")]
    assert marker == "two reads"
    assert re.fullmatch(r"posts.csv was parsed 3 times, .* df.persist\(\) would save that.", advice)


def test_progress_counts_the_tasks_before_a_persisted_result(client: Client, tmp_path: Path) -> None:
    total, _ = dask.persist(*held_reduction(tmp_path / "gate"), scheduler=client)
    with terminal() as screen, open_when_shown(screen, f"[{'#' * 24:40}] 3 of 5 tasks", tmp_path / "gate"):
        progress(total, notebook=False)
    assert "3 of 5 tasks" in screen.text
    assert screen.lines == [f"[{'#' * 40}] 5 of 5 tasks"]


def test_progress_counts_the_tasks_before_a_submitted_one(client: Client, tmp_path: Path) -> None:
    future = client.submit(hold, [client.submit(nap, number, 0, pure=False) for number in range(7)], tmp_path / "gate")
    with terminal() as screen, open_when_shown(screen, "7 of 8 tasks", tmp_path / "gate"):
        progress(future, notebook=False)
    assert "7 of 8 tasks" in screen.text
    assert screen.lines[0].endswith("8 of 8 tasks")
