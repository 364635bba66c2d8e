"""Each replaced member of a process has a row, and a changed target is never skipped silently.

`tests/blocks/check` runs this file too, with the libraries of stores.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest
from waiting import TIMEOUT_SECONDS

import starling
from starling import _doctor
from starling._dask_compat import patching, releases
from starling._dask_compat.known_functions import file_functions
from starling._dask_compat.patches import PATCHES, collections, journal, process, stores

PRELUDE = """
import json, os, sys, time, warnings
import starling

warned = []
warnings.simplefilter("always", starling.VersionMismatchWarning)
warnings.showwarning = lambda text, kind, *_: kind is starling.VersionMismatchWarning and warned.append(str(text))

def refusal_of(function, *args):
    try:
        function(*args)
    except starling.VersionMismatch as error:
        return str(error)

def answer(value):
    print(json.dumps(value))
"""


def run(script: str, folder: Path) -> Any:
    """Runs a script in a new process, since patches cannot be undone. It and its workers import from `folder` first."""
    path = (folder, Path(__file__).parent, Path(starling.__file__).parent.parent)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, path))}
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(script)]
    output = subprocess.check_output(command, cwd=folder, env=environment, text=True, timeout=5 * TIMEOUT_SECONDS)
    return json.loads(output.splitlines()[-1])


def applicable(keys: Any) -> set[str]:
    """The rows that replace a member of a library that is installed here."""
    found = set()
    for key in keys:
        patch = PATCHES[key]
        is_usable = _doctor._is_installed(patch.package) and _doctor._import_error(patch.trigger) is None
        if is_usable and not patch.applied_by and patching.is_needed(key) and patching.has_expected_target(key):
            found.add(key)
    return found


def test_each_row_is_complete() -> None:
    parts = (collections.ROWS, journal.ROWS, process.ROWS, stores.ROWS)
    assert sum(map(len, parts)) == len(PATCHES), "two rows have the same key"
    for key, patch in PATCHES.items():
        assert patch.reason, key
        assert patch.if_missing or patch.applied_by, key
        assert patch.package in releases.OLDEST_KNOWN or patch.package in sys.stdlib_module_names, key
        assert "refused" in patch.if_missing or not patch.is_essential, key


def test_each_known_call_of_a_store_has_a_row() -> None:
    calls = {f"{call.module}:{call.path}" for call in file_functions.STORE_CALLS}
    assert calls == {patch.target for patch in stores.STORE_CALLS.values()}


@pytest.mark.slow
def test_the_installed_libraries_have_all_targets(tmp_path: Path) -> None:
    script = """
        from starling import _doctor
        answer([finding.text for finding in _doctor._examine_patches(set()) if finding.verdict != "ok"])
    """
    assert run(script, tmp_path) == []


@pytest.mark.slow
def test_replacements_that_bypass_the_table_are_found(tmp_path: Path) -> None:
    script = """
        import csv, functools, shutil, textwrap, replaced_members
        from starling._dask_compat import patching, releases
        from starling._worker.store_waits.clients import _ThreadingForFsspec

        shutil.which = releases.version_of
        shutil.os = _ThreadingForFsspec()
        csv.Sniffer.sniff = staticmethod(functools.partial(releases.version_of))
        patching._replace_code(textwrap.shorten, lambda original: original)
        replaced_members.LIBRARIES.clear()
        answer(replaced_members.examine_process()["without row"])
    """
    assert run(script, tmp_path) == ["csv:Sniffer.sniff", "shutil:os", "shutil:which", "textwrap:shorten"]


@pytest.mark.slow
def test_a_client_and_a_worker_replace_only_members_with_rows(tmp_path: Path) -> None:
    script = """
        import replaced_members
        with starling.Client(n_workers=1) as client:
            answer([replaced_members.examine_process(), client.submit(replaced_members.examine_process).result()])
    """
    client, worker = run(script, tmp_path)
    assert (client["without row"], worker["without row"]) == ([], [])
    # These two rows change a dictionary.
    expected = applicable(collections.ROWS | journal.WRITERS) - {"named_schedulers", "quantile_seed"}
    assert expected - set(client["applied"]) == {"bag_map"}
    assert (expected | applicable(stores.ROWS)) - set(worker["applied"]) == set()


@pytest.mark.slow
def test_a_run_with_a_journal_replaces_only_members_with_rows(tmp_path: Path) -> None:
    script = """
        import replaced_members
        from starling._resume.dask_io import read_hooks

        with starling.Client(n_workers=1, resume="journal") as client:
            # A resumed run does this if it has yet to write files that exist.
            read_hooks.install()
            answer([replaced_members.examine_process(), client.submit(replaced_members.examine_process).result()])
    """
    client, worker = run(script, tmp_path)
    assert (client["without row"], worker["without row"]) == ([], [])
    assert applicable(journal.ROWS) - {*client["applied"], *worker["applied"]} == {"os_write"}


@pytest.mark.slow
def test_a_worker_warns_its_client_once_and_keeps_readers_on_the_main_thread(tmp_path: Path) -> None:
    # In every process, Dask's reader has another parameter.
    (tmp_path / "sitecustomize.py").write_text(
        "import dask.array.core as core\n"
        "getter = core.getter\n"
        "getter.__code__ = getter.__code__.replace(co_varnames=('source', *getter.__code__.co_varnames[1:]))\n"
    )
    script = """
        import threading, dask.array as da, numpy as np

        class Source:
            shape, dtype, ndim = (8,), np.dtype(bool), 1

            def __getitem__(self, index):
                return np.full(8, threading.current_thread() is threading.main_thread())[index]

        with starling.Client(n_workers=2, threads_per_worker=1) as client:
            is_on_main_thread = da.from_array(Source(), chunks=1).all().compute()
            while not warned:
                time.sleep(0.01)
            client.gather(client.map(abs, range(20)))
        answer([bool(is_on_main_thread), warned])
    """
    is_on_main_thread, (warning,) = run(script, tmp_path)
    assert is_on_main_thread
    assert "has changed the parameters of dask.array.core.getter, which Starling patches, so tasks keep" in warning


def write_release_of_tables(folder: Path, version: str) -> None:
    """A release of PyTables whose files have no `flush`."""
    source = f"""
        __version__ = "{version}"

        class File:
            def __init__(self, filename, mode="r"): ...
            def close(self): ...
    """
    (folder / "tables.py").write_text(textwrap.dedent(source))


JOURNAL_WITH_TABLES = """
    from starling import _doctor

    def use_tables():
        import tables

    with starling.LocalCluster(n_workers=1, threads_per_worker=1) as cluster:
        with starling.Client(cluster, resume="journal") as client:
            in_task = refusal_of(client.submit(use_tables).result)
            use_tables()
            in_client = refusal_of(client.submit, abs, -1)
        with starling.Client(cluster) as without_journal:
            assert without_journal.submit(use_tables, pure=False).result() is None
    finding = _doctor._examine_patch("tables:File.flush", _doctor.PATCHES["tables:File.flush"])
    answer([in_task, in_client, warned, finding.verdict])
"""


@pytest.mark.slow
def test_a_job_with_a_journal_is_refused_if_it_uses_a_changed_library(tmp_path: Path) -> None:
    write_release_of_tables(tmp_path, "99.0")
    in_task, in_client, (warning,), verdict = run(JOURNAL_WITH_TABLES, tmp_path)
    assert in_task == in_client
    assert "since tables 99.0 has no tables.File.flush, which Starling patches: run it without a journal" in in_task
    assert ("a job with a journal is refused" in warning, verdict) == (True, "WRONG")


@pytest.mark.slow
def test_a_release_below_the_versions_of_a_row_is_silent(tmp_path: Path) -> None:
    write_release_of_tables(tmp_path, "2.0")
    assert run(JOURNAL_WITH_TABLES, tmp_path) == [None, None, [], "ok"]


@pytest.mark.slow
def test_a_programs_own_module_is_not_taken_for_a_changed_library(tmp_path: Path) -> None:
    (tmp_path / "tables.py").write_text("NAMES = ['users', 'orders']")
    assert run(JOURNAL_WITH_TABLES, tmp_path) == [None, None, [], "ok"]


@pytest.mark.slow
def test_patches_that_depend_on_each_other_are_skipped_together(tmp_path: Path) -> None:
    script = """
        from xarray.backends.file_manager import CachingFileManager as Manager
        before = dict(vars(Manager))
        del Manager._acquire_with_cache_info
        with starling.Client(n_workers=0):
            answer([[name for name, value in vars(Manager).items() if value is not before[name]], warned])
    """
    replaced, (warning,) = run(script, tmp_path)
    assert (replaced, "CachingFileManager._acquire_with_cache_info" in warning) == ([], True)
