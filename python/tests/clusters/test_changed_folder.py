"""The warning for a program that has left the folder of its local cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import dask
import pytest

from starling import Client

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("program"), pytest.mark.filterwarnings("error::UserWarning")]


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Its workers are in the folder `first`, and `second` is beside that."""
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "first")
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, set_as_default=False) as client:
        yield client


def test_the_first_submission_after_a_change_warns(local: Client) -> None:
    os.chdir("../second")
    with pytest.warns(UserWarning, match=r"second.*first.*client.run\(os.chdir, os.getcwd\(\)\)") as caught:
        dask.delayed(abs)(1).compute(scheduler=local)
    assert [warning.filename for warning in caught] == [__file__]
    os.chdir("..")
    assert local.submit(abs, -1).result() == 1


def test_workers_that_have_followed_need_no_warning_until_a_restart(local: Client) -> None:
    os.chdir("../second")
    local.run(os.chdir, os.getcwd())
    assert local.submit(os.getcwd).result() == os.getcwd()
    local.restart()
    with pytest.warns(UserWarning, match="has moved"):
        local.map(abs, [1])


def test_a_deleted_folder_raises_nothing(local: Client) -> None:
    os.chdir("../second")
    os.rmdir("../second")
    assert local.submit(abs, -1).result() == 1
    assert dask.delayed(abs)(-2).compute(scheduler=local) == 2


def test_a_deleted_folder_of_the_workers_gets_the_warning(local: Client) -> None:
    local.submit(abs, -1).result()
    os.chdir("../second")
    os.rmdir("../first")
    with pytest.warns(UserWarning, match="has moved"):
        assert local.submit(abs, -2).result() == 2


def test_threads_share_the_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(processes=False, dashboard_address=None, set_as_default=False) as client:
        monkeypatch.chdir(tmp_path)
        assert client.submit(os.getcwd).result() == os.getcwd()
