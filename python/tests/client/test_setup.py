"""`Client.run` and worker callbacks, which set up worker processes, and `restart`, which resets them."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, is_running, until

from starling import Client

pytestmark = pytest.mark.slow


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(n_workers=1, threads_per_worker=2, set_as_default=False) as client:
        yield client


def note(text: str) -> None:
    os.environ["NOTES"] = os.environ.get("NOTES", "") + text


def meet(folder: Path) -> str | None:
    """Waits until a second process has arrived, and returns this process's `NOTES`."""
    (folder / str(os.getpid())).touch()
    until(lambda: len(os.listdir(folder)) >= 2)
    return os.environ.get("NOTES")


def test_every_process_replays_each_call_once_and_in_order(client: Client, tmp_path: Path) -> None:
    for text in "abc":
        client.run(note, text)
    assert client.gather(client.map(meet, [tmp_path] * 2, pure=False)) == ["abc", "abc"]


def test_a_new_process_replays_the_calls(client: Client) -> None:
    client.run(note, "a")
    process = client.submit(os.getpid).result()
    os.kill(process, signal.SIGKILL)
    until(lambda: not is_running(process) or ") Z " in Path(f"/proc/{process}/stat").read_text())
    assert client.gather(client.map(os.getenv, ["NOTES"] * 8, pure=False)) == ["a"] * 8


def test_a_call_that_raises_is_not_repeated(client: Client, tmp_path: Path) -> None:
    with pytest.raises(ZeroDivisionError):
        client.run(lambda: 1 / 0)
    assert client.gather(client.map(meet, [tmp_path] * 2, pure=False)) == [None, None]


def test_run_needs_no_free_slot(client: Client, tmp_path: Path) -> None:
    def hold(number: int) -> None:
        (tmp_path / str(number)).touch()
        until((tmp_path / "go").exists)

    held = client.map(hold, range(2))
    until(lambda: len(os.listdir(tmp_path)) == 2)
    client.run((tmp_path / "go").touch)
    assert client.gather(held) == [None, None]


def test_a_later_worker_gets_the_callbacks_and_not_the_runs(nodes: Nodes) -> None:
    nodes.start_worker("first")
    with nodes.client() as client:
        client.wait_for_workers(1, TIMEOUT_SECONDS)
        client.register_worker_callbacks(lambda: note("a"))
        client.run(note, "b")
    nodes.start_worker("second")
    with nodes.client() as client:
        notes = [client.submit(os.getenv, "NOTES", workers=name, pure=False) for name in ("first", "second")]
        assert client.gather(notes) == ["ab", "a"]


def test_a_restart_forgets_all_but_the_callbacks(client: Client, tmp_path: Path) -> None:
    client.register_worker_callbacks(lambda: note("a"))
    client.run(note, "b")
    client.run(os.chdir, tmp_path)
    client.restart()
    assert client.submit(lambda: (os.getenv("NOTES"), os.getcwd())).result() == ("a", os.getcwd())


def test_a_restart_reimports_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    with Client(n_workers=1, threads_per_worker=2, set_as_default=False) as client:
        for value in (1, 222):
            (tmp_path / "edited.py").write_text(f"VALUE = {value}")
            client.restart()
            futures = client.map(lambda _: __import__("edited").VALUE, range(20), pure=False)
            assert set(client.gather(futures)) == {value}


def test_a_restart_ends_calls_that_still_run(client: Client, tmp_path: Path) -> None:
    def stay() -> None:
        (tmp_path / str(os.getpid())).touch()
        time.sleep(10 * TIMEOUT_SECONDS)

    client.run(stay, wait=False)
    until(lambda: os.listdir(tmp_path))
    client.restart()
    assert not is_running(int(os.listdir(tmp_path)[0]))


def test_replays_are_finished_when_run_returns(client: Client, tmp_path: Path) -> None:
    client.run(lambda: (tmp_path / str(os.getpid())).touch())
    assert len(os.listdir(tmp_path)) == 2


def test_run_once_reaches_one_process(client: Client, tmp_path: Path) -> None:
    client.run_once(note, "a")
    assert set(client.gather(client.map(meet, [tmp_path] * 2, pure=False))) == {"a", None}
