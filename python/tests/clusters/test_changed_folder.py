"""The tasks of a local cluster run in the folder that the program had when it submitted them."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from waiting import until

from starling import Client, Event, get_client

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("program"), pytest.mark.filterwarnings("error::UserWarning")]


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Its workers are in the folder `first`, and `second` is beside that."""
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "name.txt").write_text(name)
    monkeypatch.chdir(tmp_path / "first")
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, set_as_default=False) as client:
        yield client


def read_name(*_: object) -> str:
    return Path("name.txt").read_text()


def test_each_kind_of_call_follows_the_program(local: Client) -> None:
    held = []
    for name in ("first", "second", "first", "second"):
        os.chdir(f"../{name}")
        held += [local.submit(read_name), *local.map(read_name, range(2))]
        assert local.gather(held[-3:]) == [name] * 3
        assert dask.delayed(read_name)().compute(scheduler=local) == name
        assert local.submit(lambda: get_client().submit(read_name, pure=False).result()).result() == name
    assert list(local.run(read_name).values()) == ["second"]
    local.restart()
    assert local.submit(read_name).result() == "second"


def test_a_task_keeps_its_folder_while_it_is_pending_or_waits(local: Client) -> None:
    def read_around_wait() -> tuple[str, str]:
        before = read_name()
        Event("started").set()
        Event("moved").wait()
        return before, read_name()

    waiting = local.submit(read_around_wait)
    pending = local.submit(read_name, waiting)
    Event("started", local).wait()
    os.chdir("../second")
    assert local.submit(read_name).result() == "second"
    Event("moved", local).set()
    assert local.gather([waiting, pending]) == [("first", "first"), "first"]


def test_tasks_that_share_a_process_keep_their_folders(local: Client) -> None:
    def read_around_subtasks() -> set[str]:
        names = set()
        for _ in range(10):
            get_client().submit(abs, 1, pure=False).result()
            names.update(read_name() for _ in range(20))
        return names

    futures = []
    for name in ("first", "second") * 2:
        os.chdir(f"../{name}")
        futures.append(local.submit(read_around_subtasks, pure=False))
    assert local.gather(futures) == [{"first"}, {"second"}] * 2


def test_a_retry_and_a_new_process_keep_the_folder(local: Client) -> None:
    def crash_once() -> str:
        if not os.path.exists("crashed"):
            Path("crashed").touch()
            os._exit(1)
        return Path("later.txt").read_text()

    os.chdir("../second")
    future = local.submit(crash_once)
    assert isinstance(future.exception(), FileNotFoundError)
    Path("later.txt").write_text("second")
    os.chdir("../first")
    future.retry()
    assert future.result() == "second"


def test_a_later_run_moves_the_workers_until_the_program_moves_again(local: Client, tmp_path: Path) -> None:
    local.run(os.chdir, tmp_path)
    assert local.submit(os.getcwd, pure=False).result() == str(tmp_path)
    os.chdir("../second")
    assert local.submit(read_name, pure=False).result() == "second"
    local.run(os.chdir, "../first")
    assert local.submit(read_name, pure=False).result() == "first"
    local.run(os.chdir, tmp_path)
    os.chdir("../first")
    assert local.submit(read_name, pure=False).result() == "first"


def test_an_actor_stays_in_its_folder(local: Client) -> None:
    class Reader:
        def read(self) -> str:
            return read_name()

    reader = local.submit(Reader, actor=True).result()
    os.chdir("../second")
    local.run(read_name)
    assert (reader.read().result(), local.submit(Reader, actor=True).result().read().result()) == ("first", "second")


@pytest.mark.full_program
def test_tasks_that_are_sent_in_the_background_keep_the_folder(local: Client) -> None:
    frame = dd.from_pandas(pd.DataFrame({"k": [1, 2, 1, 2], "n": 1}), 2)
    with dask.config.set({"starling.native-min-size": 0}):
        local.submit(abs, 1).result()
        busy = local.submit(lambda: until(Path("moved").exists))
        name = local.submit(read_name, local.compute(frame.groupby("k").n.sum()))
    os.chdir("../second")
    local.submit(abs, 2)
    Path("../first/moved").touch()
    assert local.gather([busy, name])[1] == "first"


def test_only_relative_paths_fail_in_a_deleted_folder(local: Client) -> None:
    os.chdir("../second")
    shutil.rmtree("../second")
    assert local.submit(abs, -1).result() == 1
    assert isinstance(local.submit(read_name).exception(), FileNotFoundError)


def test_the_first_folder_may_be_deleted(local: Client) -> None:
    local.submit(abs, -1).result()
    os.chdir("../second")
    shutil.rmtree("../first")
    assert local.submit(read_name).result() == "second"


def test_threads_share_the_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(processes=False, dashboard_address=None, set_as_default=False) as client:
        monkeypatch.chdir(tmp_path)
        assert client.submit(os.getcwd).result() == os.getcwd()
