"""`to_parquet(overwrite=True)` keeps the old table until the new one is complete."""

from __future__ import annotations

import os
import shutil
import signal
import stat
import threading
from pathlib import Path
from typing import Any

import dask
import dask.dataframe as dd
import fsspec
import pandas as pd
import pyarrow.parquet as pq
import pytest
from fsspec.implementations.dirfs import DirFileSystem
from fsspec.implementations.local import LocalFileSystem
from fsspec.spec import AbstractBufferedFile
from waiting import TIMEOUT_SECONDS

from starling import Client
from starling._dask_compat import overwrite_commit, staged_overwrites
from starling._frames.compute import outcomes
from starling._frames.write import writing

OPTIONS = [
    {},
    {"write_metadata_file": True, "name_function": "data-{}.parquet".format},
    {"write_metadata_file": True, "partition_on": "key"},
]
with_options = pytest.mark.parametrize("options", OPTIONS, ids="-".join)


@pytest.fixture
def table(client: Client, tmp_path: Path) -> Any:
    with client.as_current():
        yield tmp_path / "table"


def numbers(*texts: object) -> Any:
    """A frame with a partition for each text, which fails unless that is a number."""
    rows = pd.DataFrame({"n": list(map(str, texts)), "key": [f"k{text}" for text in texts]})
    return dd.from_pandas(rows, npartitions=len(texts)).astype({"n": int})


def stored_numbers(folder: Path, *values: int) -> Any:
    """A frame that the engine can read and write, with two values in each file."""
    numbers(*values).repartition(npartitions=len(values) // 2).to_parquet(folder, compute_kwargs={"scheduler": "sync"})
    return dd.read_parquet(folder)


def read(folder: Path) -> list[int]:
    """Dask's reader also takes the files of hidden folders."""
    values = sorted(dd.read_parquet(folder).n.compute(scheduler="sync"))
    assert values == sorted(pd.read_parquet(folder).n)
    return values


def names_in(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


@with_options
def test_the_result_has_the_files_of_a_plain_write(table: Path, tmp_path: Path, options: dict[str, Any]) -> None:
    numbers(1, 2, 3).to_parquet(table, **options)
    (table / "notes.txt").touch()
    assert numbers(3, 4).to_parquet(table, overwrite=True, **options) is None
    numbers(3, 4).to_parquet(tmp_path / "plain", **options)
    assert (names_in(table), read(table)) == (names_in(tmp_path / "plain"), [3, 4])
    if options:
        assert pq.read_metadata(table / "_metadata").equals(pq.read_metadata(tmp_path / "plain/_metadata"))


@with_options
def test_a_failure_leaves_the_old_table(table: Path, options: dict[str, Any]) -> None:
    numbers(1, 2).to_parquet(table, **options)
    before = names_in(table)
    with pytest.raises(ValueError, match="five"):
        numbers(3, 4, "five").to_parquet(table, overwrite=True, **options)
    assert (names_in(table), read(table)) == (before, [1, 2])


@with_options
def test_a_lazy_write_changes_nothing_until_it_succeeds(table: Path, options: dict[str, Any]) -> None:
    numbers(1, 2).to_parquet(table, **options)
    failing = numbers(3, 4, "five").to_parquet(table, overwrite=True, compute=False, **options)
    good = numbers(6).to_parquet(table, overwrite=True, compute=False, **options)
    with pytest.raises(ValueError, match="five"):
        failing.compute()
    assert read(table) == [1, 2]
    for _ in range(2):
        good.compute()
        assert read(table) == [6]
        assert not any(name.startswith(".") for name in names_in(table))


def test_the_folder_stays_and_links_within_it_are_not_followed(table: Path, tmp_path: Path) -> None:
    numbers(1).to_parquet(tmp_path / "real", partition_on="key")
    (tmp_path / "real/key=k1").rename(tmp_path / "archive")
    (tmp_path / "real/key=k1").symlink_to(tmp_path / "archive")
    table.symlink_to("real")
    numbers(1).assign(n=2).to_parquet(table, overwrite=True, partition_on="key")
    assert (table.is_symlink(), read(tmp_path / "real"), read(tmp_path / "archive")) == (True, [2], [1])


def test_a_file_system_without_os_paths_is_overwritten(table: Path, tmp_path: Path) -> None:
    files = DirFileSystem(str(tmp_path), fsspec.filesystem("file"))
    for texts in (1, 2, 3), (3, 4):
        numbers(*texts).to_parquet("table", overwrite=True, partition_on="key", filesystem=files)
    assert read(table) == [3, 4]


def test_the_input_and_the_working_directory_are_refused(table: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    numbers(1).to_parquet(table)
    with pytest.raises(ValueError, match="that you are reading"):
        dd.read_parquet(table).to_parquet(table, overwrite=True)
    monkeypatch.chdir(table)
    with pytest.raises(ValueError, match="current working directory"):
        numbers(2).to_parquet(".", overwrite=True)
    assert read(table) == [1]


def test_files_that_the_last_task_does_not_find_fail_the_write(table: Path) -> None:
    numbers(1).to_parquet(table)
    write = numbers(2, 3).to_parquet(table, overwrite=True, compute=False).expr
    rows = pd.DataFrame({"n": [2], "key": "k", "__null_dask_index__": 0})
    staged = staged_overwrites.write_staged(write._lower().frame.io_func, rows, 0)
    with pytest.raises(OSError, match="all workers must share"):
        staged_overwrites.make_barrier(write, write.fmd)([staged, []], None)
    assert read(table) == [1]


def test_a_failed_move_says_what_the_folder_has(table: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def replace_only_first(source: str, path: str) -> None:
        if not path.endswith("part.0.parquet"):
            raise PermissionError(path)
        shutil.move(source, path)

    numbers(1, 2).to_parquet(table)
    monkeypatch.setattr(os, "replace", replace_only_first)
    with pytest.raises(OSError, match=r"moved 1 of 2 new files .* mixes old and new files"):
        numbers(3, 4).to_parquet(table, overwrite=True, compute_kwargs={"scheduler": "sync"})
    assert read(table) == [2, 3]


@pytest.mark.parametrize("is_on_disk", [True, False])
def test_what_the_program_writes_after_the_call_stays(table: Path, is_on_disk: bool) -> None:
    options = {} if is_on_disk else {"filesystem": DirFileSystem("/", fsspec.filesystem("file"))}
    numbers(1, 2).to_parquet(table)
    numbers(3, 4).to_parquet(table / "rejects")
    (table / "_README").write_text("old")
    lazy = numbers(5).to_parquet(str(table).lstrip("" if is_on_disk else "/"), overwrite=True, compute=False, **options)
    numbers(6).to_parquet(table / "rejects")
    (table / "_README").write_text("new")
    (table / "_STARTED").touch()
    lazy.compute()
    assert names_in(table) == ["_README", "_STARTED", "part.0.parquet", "rejects", "rejects/part.0.parquet"]
    assert read(table / "rejects") == [6]


def test_the_folder_of_a_later_lazy_write_stays(table: Path) -> None:
    numbers(1, 2).to_parquet(table / "rejects")
    numbers(1).to_parquet(table / "unused")
    good = numbers(3).to_parquet(table, overwrite=True, compute=False)
    bad = numbers(4).to_parquet(table / "rejects", compute=False)
    for write in good, bad:
        dask.compute(write)
    assert names_in(table) == ["part.0.parquet", "rejects", "rejects/part.0.parquet"]


def test_a_disk_that_ignores_case_gets_the_new_spelling(table: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def move_into_old_folder(source: str, folder: str, name: str) -> None:
        os.replace(source, f"{folder}/{name.lower()}")

    numbers(1, 2).assign(key="de").to_parquet(table, partition_on="key")
    monkeypatch.setattr(overwrite_commit, "_move_on_disk", move_into_old_folder)
    new = numbers(3).assign(key="DE")
    new.to_parquet(table, overwrite=True, partition_on="key", compute_kwargs={"scheduler": "sync"})
    assert (names_in(table), read(table)) == (["key=DE", "key=DE/part.0.parquet"], [3])


def test_the_value_of_a_partition_may_have_doubled_slashes(table: Path, tmp_path: Path) -> None:
    rows = numbers(1).assign(key="https://x/")
    rows.to_parquet(table, overwrite=True, partition_on="key")
    rows.to_parquet(tmp_path / "plain", partition_on="key")
    assert names_in(table) == names_in(tmp_path / "plain")


@with_options
def test_the_staged_files_of_a_private_table_are_private(table: Path, options: dict[str, Any]) -> None:
    numbers(1).to_parquet(table, **options)
    next(table.rglob("*.parquet")).chmod(0o600)
    write = numbers(2, "three").to_parquet(table, overwrite=True, compute=False, **options)
    graph = write.optimize().__dask_graph__()
    first_write = next(key for key in graph if "toparquetdata" in key[0] and key[1] == 0)
    dask.get(dask.optimization.cull(graph, [first_write])[0], first_write)
    assert stat.S_IMODE(os.stat(write.expr.path).st_mode) == 0o700


class Upload(AbstractBufferedFile):
    """Like an object, this appears when it is closed."""

    def _upload_chunk(self, final: bool = False) -> None:
        Path(self.path).write_bytes(self.buffer.getvalue())


class Download(AbstractBufferedFile):
    def _fetch_range(self, start: int, end: int) -> bytes:
        raise ConnectionResetError


class UnreachableStore(LocalFileSystem):
    def mv(self, *args: Any, **kwargs: Any) -> None:
        raise ConnectionResetError

    def _open(self, path: str, mode: str = "rb", **kwargs: Any) -> AbstractBufferedFile:
        return (Download if mode == "rb" else Upload)(self, path, mode)


@pytest.fixture
def staging(tmp_path: Path) -> Path:
    """A staging folder with a new version of its table's file `a`."""
    folder = tmp_path / ".starling-overwrite-1"
    folder.mkdir()
    (folder / "a.staged").write_text("new")
    (tmp_path / "a").write_text("old")
    return folder


def list_old(staging: Path) -> bytes:
    return overwrite_commit.list_old_entries(LocalFileSystem(), True, str(staging.parent))


def test_a_failed_copy_does_not_replace_the_old_file(staging: Path) -> None:
    with pytest.raises(OSError, match="may now have new or incomplete files"):
        overwrite_commit.commit(UnreachableStore(), False, str(staging), ["a.staged"], list_old(staging))
    assert (staging.parent / "a").read_text() == "old"


def test_an_interrupted_commit_says_what_the_folder_has(staging: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: str) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(overwrite_commit, "_move_on_disk", interrupt)
    with pytest.warns(RuntimeWarning, match="may now mix"), pytest.raises(KeyboardInterrupt):
        overwrite_commit.commit(LocalFileSystem(), True, str(staging), ["a.staged"], list_old(staging))


def test_the_engine_finishes_its_commit_after_ctrl_c(staging: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    is_interrupted = threading.Event()

    def interrupt(*_: object) -> None:
        is_interrupted.set()
        raise KeyboardInterrupt

    def move_after_interrupt(source: str, folder: str, name: str) -> None:
        os.kill(os.getpid(), signal.SIGINT)
        assert is_interrupted.wait(TIMEOUT_SECONDS)
        os.replace(source, f"{folder}/{name}")

    monkeypatch.setattr(overwrite_commit, "_move_on_disk", move_after_interrupt)
    handler = signal.signal(signal.SIGINT, interrupt)
    try:
        with pytest.warns(RuntimeWarning, match="despite the interrupt"), pytest.raises(KeyboardInterrupt):
            writing._commit_overwrite(str(staging), ["a.staged"], list_old(staging))
    finally:
        signal.signal(signal.SIGINT, handler)
    assert (names_in(staging.parent), (staging.parent / "a").read_text()) == (["a"], "new")


@pytest.mark.full_program
@pytest.mark.usefixtures("native_frames")
@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_the_engine_overwrites_only_after_success(tmp_path: Path) -> None:
    table = tmp_path / "table"
    numbers(1, 2, 3).to_parquet(table, compute_kwargs={"scheduler": "sync"})
    (table / "part.0.parquet").chmod(0o600)
    source = stored_numbers(tmp_path / "source", 4, 5, 6, 7)
    torn = tmp_path / "source/part.1.parquet"
    content = torn.read_bytes()
    torn.write_bytes(content[:4] + bytes(40) + content[44:])
    with pytest.raises(OSError, match=r"deserialize|thrift"):
        source.to_parquet(table, overwrite=True)
    assert (len(names_in(table)), read(table)) == (3, [1, 2, 3])

    torn.write_bytes(content)
    outcomes.clear()
    dd.read_parquet(tmp_path / "source").to_parquet(table, overwrite=True)
    assert outcomes == {"native": 1}
    assert (names_in(table), read(table)) == (["part.0.parquet", "part.1.parquet"], [4, 5, 6, 7])
    assert stat.S_IMODE((table / "part.0.parquet").stat().st_mode) == 0o600


@pytest.mark.full_program
@pytest.mark.usefixtures("native_frames")
def test_without_overwrite_the_engine_keeps_modes_and_links(tmp_path: Path) -> None:
    target, link = tmp_path / "private.parquet", tmp_path / "table/part.0.parquet"
    target.touch(0o600)
    link.parent.mkdir()
    link.symlink_to(target)
    stored_numbers(tmp_path / "source", 4, 5).to_parquet(link.parent)
    assert outcomes == {"native": 1}
    assert (link.is_symlink(), read(target), stat.S_IMODE(target.stat().st_mode)) == (True, [4, 5], 0o600)
