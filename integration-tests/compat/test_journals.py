"""Tests that the jobs which releases have left unfinished resume, and skip the tasks that those releases skip."""
# mypy: allow-untyped-decorators

import json
import platform
import subprocess
import sys
from pathlib import Path

import pytest

from sandbox import RELEASES, Sandbox
from starling._resume.journal import records

# Journals have absolute paths, so a job must run in /srv/job again.
IN_JOB_FOLDER = [
    "unshare",
    "--map-root-user",
    "--mount",
    "sh",
    "-c",
    'mount --bind . /srv && cd /srv/job && exec "$@"',
    "-",
]
RESUME = [sys.executable, "-m", "starling", "--resume", "journal", "job.py"]


def unpack_job(sandbox: Sandbox, archive: str) -> None:
    sandbox.run("tar", "--extract", "--file", RELEASES / archive)
    if subprocess.run([*IN_JOB_FOLDER, "true"], cwd=sandbox.home).returncode != 0:
        pytest.skip("mounts: this user cannot make a mount namespace")
    if sys.version_info[:2] != (3, 11):
        pytest.skip("stored-pickles: only Python 3.11 can resume the stored job")
    for manifest in sandbox.home.glob("job/journal/*/*.manifest"):
        adopt_installed_versions(manifest)


def adopt_installed_versions(manifest: Path) -> None:
    """Any other version of Python or of a package stops a run. `--resume-anyway` would override other checks too."""
    [(kind, key, body)], _ = records.decode(manifest.name, manifest.read_bytes())
    entries = json.loads(body) | {"python": platform.python_version(), "packages": {}}
    seed = records.checksum_seed(manifest.name)
    record = records.encode(seed, records.RecordKind(kind), key, records.encode_json(entries))
    manifest.write_bytes(manifest.read_bytes()[: len(records.header())] + record)


def test_files_that_a_stored_journal_has_set_aside_return(sandbox: Sandbox) -> None:
    unpack_job(sandbox, "69cb59c6/set-aside.tar.xz")
    set_aside = {file.read_text(): file.stat().st_mtime_ns for file in sandbox.home.glob("job/journal/*/undone/*")}
    assert len(set_aside) == 3

    printed = sandbox.run(*IN_JOB_FOLDER, *RESUME)

    assert printed == "[0, 1, 2, 3, 4]\n"
    outputs = {file.read_text(): file.stat().st_mtime_ns for file in sorted(sandbox.home.glob("job/out/*"))}
    assert list(outputs) == [f"day {day}\n" for day in range(5)]
    assert set_aside.items() <= outputs.items(), "these files were written again"


def test_stored_shuffles_writes_and_inserts_are_skipped(sandbox: Sandbox) -> None:
    """The script empties a table. Only the records of kind 21 show that its tasks have written to another one."""
    unpack_job(sandbox, "00026bc9/frames-job.tar.xz")
    outputs = [*sandbox.home.glob("job/*/*.parquet"), *sandbox.home.glob("job/*/*.csv")]
    written = {file: file.stat().st_mtime_ns for file in outputs}
    assert len(written) == 15

    printed = sandbox.run(*IN_JOB_FOLDER, "sh", "-c", '"$@" 2>&1', "-", *RESUME).splitlines()

    assert [line for line in printed if line.startswith("ran ")] == ["ran load 0 to export"]
    assert [line for line in printed if not line.startswith(("ran ", "starling:"))] == [
        "joined 1197",
        "rechunked 8.0",
        "shuffled 159600",
        "filtered 91428",
        "exported 79800",
        "days [0, 1, 2]",
    ]
    assert "starling: resumed 123 of 125 tasks" in printed
    assert {file: file.stat().st_mtime_ns for file in outputs} == written


def test_a_stored_job_stops_if_the_rows_of_its_tasks_are_deleted(sandbox: Sandbox) -> None:
    unpack_job(sandbox, "00026bc9/frames-job.tar.xz")
    with pytest.raises(AssertionError, match=r"ResumeError.*days\.db"):
        sandbox.run(*IN_JOB_FOLDER, "env", "RESET=days", *RESUME)


def test_stored_futures_bags_arrays_and_queries_are_skipped(sandbox: Sandbox) -> None:
    unpack_job(sandbox, "d2c66ee2/job.tar.xz")
    outputs = [file for suffix in ("csv", "parquet", "txt") for file in sandbox.home.glob(f"job/*/*.{suffix}")]
    written = {file: file.stat().st_mtime_ns for file in outputs}
    assert len(written) == 13

    printed = sandbox.run(*IN_JOB_FOLDER, "sh", "-c", '"$@" 2>&1', "-", *RESUME).splitlines()

    assert sorted(line for line in printed if line.startswith("ran ")) == ["ran load 0", "ran load 2", "ran load 3"]
    assert [line for line in printed if not line.startswith(("ran ", "starling:"))] == [
        "lines 303",
        "blocks 3000.0",
        "engine 44850",
        "filtered 25758",
        "sorted 89700",
        "exported 79800",
    ]
    assert "starling: resumed 59 of 63 tasks" in printed
    assert {file: file.stat().st_mtime_ns for file in outputs} == written


def test_a_stored_journal_is_described(sandbox: Sandbox) -> None:
    sandbox.run("tar", "--extract", "--file", RELEASES / "d2c66ee2/job.tar.xz")
    described = sandbox.run(sys.executable, "-m", "starling", "--describe-journal", "job/journal")
    assert "43 saved results, and the files of 19 tasks" in described
