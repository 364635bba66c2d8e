"""A repeated set-up seems to have its effect on files, and destroys none."""

import concurrent.futures
import io
import logging
import mmap
import os
import shutil
import tarfile
import tempfile
import threading
import time
import zipfile
from os import unlink as imported_earlier
from pathlib import Path

import numpy as np
import pytest

from starling import StarlingError
from starling._worker.call_effects import only_uses_files
from starling.plugins._file_guard import ALL_FILES, NO_FILES
from starling.plugins._file_hooks import guarding


@pytest.fixture
def out(tmp_path):
    """A folder with the results of tasks."""
    (tmp_path / "out/deep").mkdir(parents=True)
    (tmp_path / "out/result").write_text("rows")
    (tmp_path / "out/deep/_SUCCESS").touch()
    return tmp_path / "out"


def contents(folder):
    return {str(path.relative_to(folder)): path.is_dir() or path.read_bytes() for path in folder.rglob("*")}


def replace_atomically(out):
    with tempfile.NamedTemporaryFile("w", dir=out, delete=False) as file:
        file.write("new")
    os.replace(file.name, out / "result")


def write_through_link(out):
    with tempfile.TemporaryDirectory() as folder:
        os.symlink(out / "result", link := Path(folder, "link"))
        link.write_text("new")


def remove_on_a_thread(out):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(os.remove, out / "result").result()


def rewrite(out, mode, steps):
    with open(out / "result", mode) as file:
        steps(file)


DESTRUCTIONS = {
    "savetxt": lambda out: np.savetxt(out / "result", [1]),
    "rmtree": lambda out: (shutil.rmtree(out), out.mkdir()),
    "unlink": lambda out: [path.unlink() for path in out.rglob("*") if path.is_file()],
    "imported earlier": lambda out: imported_earlier(out / "result"),
    "thread": remove_on_a_thread,
    "write_text": lambda out: (out / "result").write_text("header"),
    "remove and append": lambda out: (os.remove(out / "result"), (out / "result").open("a").close()),
    "os.open": lambda out: os.close(os.open(out / "result", os.O_WRONLY | os.O_TRUNC)),
    "FileIO": lambda out: io.FileIO(out / "result", "w").close(),
    "truncate": lambda out: os.truncate(out / "result", 0),
    "copy": lambda out: shutil.copyfile(__file__, out / "result"),
    "tar": lambda out: tarfile.open(out / "result", "w").close(),
    "replace": replace_atomically,
    "link": write_through_link,
    "move folder": lambda out: shutil.move(out / "deep", out / "old"),
}


@pytest.mark.parametrize("name", DESTRUCTIONS)
def test_a_repetition_changes_no_file_but_a_first_execution_does(out, name):
    before = contents(out)
    with guarding(ALL_FILES) as repetition:
        DESTRUCTIONS[name](out)
    assert contents(out) == before
    with guarding(NO_FILES) as first:
        DESTRUCTIONS[name](out)
    assert contents(out) != before
    assert (repetition.has_destroyed, first.has_destroyed) == (False, True)


@pytest.mark.parametrize(
    ("mode", "steps", "expected"),
    [
        ("a", lambda file: (file.truncate(0), file.write("new")), "new"),
        ("r+", lambda file: (file.write("n"), file.truncate()), "n"),
        ("r+b", lambda file: file.truncate(2), "ro"),
        ("r+b", lambda file: os.ftruncate(file.fileno(), 1), "r"),
    ],
)
def test_a_repetition_cuts_only_a_copy_of_an_open_file(out, mode, steps, expected):
    with guarding(ALL_FILES):
        rewrite(out, mode, steps)
        assert (out / "result").read_text() == expected
    assert (out / "result").read_text() == "rows"


HIDDEN = {"open": open, "remove": os.remove, "replace": os.replace, "truncate": os.truncate}


@pytest.mark.parametrize(
    "destroy",
    [
        lambda path: HIDDEN["open"](path, "w").close(),
        lambda path: HIDDEN["remove"](path),
        lambda path: HIDDEN["replace"](path, path.with_name("old")),
        lambda path: HIDDEN["truncate"](path, 0),
    ],
)
def test_a_function_that_bypasses_the_hooks_is_refused_for_protected_files(out, destroy):
    with guarding(ALL_FILES):
        (out / "own").write_text("rows")
        destroy(out / "own")
        with pytest.raises(StarlingError, match=r"result, which tasks may have written.*run_once"):
            destroy(out / "result")
    assert (out / "result").read_text() == "rows"
    destroy(out / "result")


@pytest.mark.parametrize("earlier", ["", "an older archive"])
def test_an_archive_that_stays_open_does_not_reach_the_real_file(out, earlier):
    (out / "result").write_text(earlier)
    with guarding(ALL_FILES):
        archive = zipfile.ZipFile(out / "result", "w")
    (out / "result").write_text("rows")
    archive.close()
    assert (out / "result").read_text() == "rows"


def test_a_repetition_reads_back_what_it_has_written(out):
    with guarding(ALL_FILES):
        (out / "result").write_text("mine")
        assert (out / "result").read_text() == "mine"
    assert (out / "result").read_text() == "rows"


def test_a_log_that_stays_open_appends(out):
    with guarding(ALL_FILES):
        handler = logging.FileHandler(out / "result", "w")
        handler.stream.write("header")
    handler.stream.write(" and a line")
    handler.close()
    assert (out / "result").read_text() == "rows and a line"


def test_a_repetition_removes_its_own_files(out):
    before = contents(out)
    with guarding(ALL_FILES):
        with tempfile.TemporaryDirectory(dir=out) as folder:
            Path(folder, "part").write_text("x")
        (out / "lock").touch(exist_ok=False)
        (out / "lock").unlink()
    assert contents(out) == before


def test_what_the_first_execution_has_done_seems_to_succeed_unless_the_caller_checks(out):
    def wins_election():
        try:
            os.mkdir(out)
        except FileExistsError:
            return False
        return True

    with guarding(ALL_FILES):
        os.mkdir(out)
        os.remove(out / "removed")
        shutil.rmtree(out / "removed")
        assert not wins_election()


def test_a_later_worker_removes_only_older_files(out):
    # The kernel's timestamps are coarse.
    time.sleep(0.05)
    registered_at = time.time()
    time.sleep(0.05)
    (out / "deep/later").touch()
    with guarding(registered_at):
        shutil.rmtree(out)
    assert list(contents(out)) == ["deep", "deep/later"]


def test_processes_share_a_memmap(out):
    np.memmap(out / "array", "i8", "w+", shape=2)[:] = [1, 2]
    with guarding(ALL_FILES):
        array = np.memmap(out / "array", "i8", "w+", shape=2)
    array[0] = 7
    assert np.fromfile(out / "array", "i8")[0] == 7


@pytest.mark.linux_only
def test_mapping_an_emptied_file_is_refused(out):
    def set_up():
        with guarding(ALL_FILES), open(out / "result", "w+b") as file:
            file.truncate(4)
            return mmap.mmap(file.fileno(), 4)

    with pytest.raises(StarlingError, match="maps it into memory"):
        set_up()


def test_other_threads_and_later_code_are_not_guarded(out):
    functions = open, os.remove, io.FileIO, threading.Thread.start, imported_earlier
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        with guarding(ALL_FILES):
            pool.submit(os.remove, out / "result").result()
            with open(__file__, "rb", buffering=0) as file:
                assert isinstance(file, io.FileIO)
    assert not (out / "result").exists()
    now = open, os.remove, io.FileIO, threading.Thread.start, imported_earlier
    assert list(map(id, now)) == list(map(id, functions))


CACHE = {}


def empty_folder(folder):
    import glob

    removed = []
    for path in glob.glob(f"{folder}/*"):
        os.remove(path)
        removed.append(path)
    return removed


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (empty_folder, True),
        (shutil.rmtree, True),
        (lambda folder: (empty_folder(folder), Path(folder).mkdir(exist_ok=True)), True),
        (lambda folder: (empty_folder(folder), CACHE.clear()), False),
        (lambda folder: (empty_folder(folder), np.random.seed(0)), False),
        (lambda folder: os.environ.update(OUT=folder), False),
        (os.chdir, False),
    ],
)
def test_only_a_call_that_reaches_no_state_counts_as_a_clean_up(function, expected):
    assert only_uses_files(function, ["folder"], {}) is expected
