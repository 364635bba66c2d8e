"""Tests how `./test` counts results and selects steps, and that `./demo` reports missing tools before it builds."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import changes
import runner
from outcomes import Outcome, print_summary
from steps import REST, Step

ROOT = Path(__file__).resolve().parent.parent
SKIP = ".ci/skip sshd 'no server'; exit 77"


@pytest.fixture(autouse=True)
def _logs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(runner, "LOGS", tmp_path)
    monkeypatch.delenv("CI", raising=False)


def run(*steps: Step) -> list[Outcome]:
    return runner.run_stages([[list(steps)]], steps)


def test_a_skip_is_listed_and_fails_only_ci(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    outcomes = run(Step("ssh", "", SKIP))
    assert outcomes[0].counts == {"skipped": 1}
    assert print_summary(outcomes, {}, 0)
    assert "sshd: 1 x no server" in capsys.readouterr().out
    monkeypatch.setenv("CI", "true")
    assert not print_summary(outcomes, {}, 0)
    assert print_summary(run(Step("allowed", "", SKIP.replace("sshd", "huge-pages"))), {}, 0)


def test_a_rust_test_that_skips_is_not_counted_as_passed() -> None:
    (outcome,) = run(Step("rust", "", "echo 'test result: ok. 3 passed; 0 failed; 1 ignored'; .ci/skip root 'a user'"))
    assert outcome.counts == {"passed": 2, "skipped": 1}


def test_the_exit_code_of_a_skip_fails_without_a_record() -> None:
    assert not print_summary(run(Step("silent", "", "exit 77")), {}, 0)


def test_only_a_failed_prerequisite_stops_later_steps() -> None:
    outcomes = run(Step("a", "", "false; true"), Step("b", "", "false", is_prerequisite=True), Step("c", "", "true"))
    assert [(outcome.step.name, outcome.has_failed) for outcome in outcomes] == [("a", True), ("b", True)]


def test_the_paths_of_slow_steps_exist() -> None:
    assert [path for step in runner.steps_of(REST) for path in step.paths or () if not (ROOT / path).exists()] == []


def test_the_test_files_that_steps_name_exist() -> None:
    commands = [step.command for step in runner.steps_of(REST)] + [(ROOT / "python/versions/check").read_text()]
    patterns = re.findall(r"tests/test_[\w{},]+\.py", " ".join(commands))
    listing = subprocess.run(["bash", "-c", f"ls {' '.join(patterns)}"], cwd=ROOT / "python", capture_output=True)
    assert patterns
    assert listing.stderr == b""


def test_a_slow_step_runs_for_recent_changes_of_its_paths(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("STARLING_CI_BASE", raising=False)
    monkeypatch.setenv("STARLING_CACHE", ".git")
    changes.git("init")
    for name, time in (("old", "01T10:00"), ("recent", "02T10:00"), ("last", "02T11:00")):
        Path(name).write_text(name)
        monkeypatch.setenv("GIT_COMMITTER_DATE", f"2026-01-{time}:00Z")
        changes.git("add", name)
        changes.git("-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-m", name)
    base = changes.find_base()
    assert [changes.have_changed([name], base) for name in ("old", "recent", "last")] == [False, True, True]
    assert changes.have_changed(["old"], None)
    changes.record_pass()
    Path("new").touch()
    assert [changes.have_changed([name], changes.find_base()) for name in ("last", "new")] == [False, True]


@pytest.mark.parametrize(
    ("tools", "problems"),
    [
        ({}, ["Rust 1.95 or later is missing", "a C compiler is missing", "Python 3.10 or later is missing"]),
        ({"cargo": "", "rustc": "rustc 1.85.1 (x)", "python3": "3.9.2"}, ["Rust 1.85.1 is older", "python3 is 3.9.2"]),
    ],
)
def test_the_demo_names_all_unfit_tools(tmp_path: Path, tools: dict[str, str], problems: list[str]) -> None:
    for name in ("bash", "cut", "dirname", "mkdir", "sed"):
        (tmp_path / name).symlink_to(shutil.which(name) or name)
    for name, version in tools.items():
        (tmp_path / name).write_text(f"#!/bin/sh\necho '{version}'\n")
        (tmp_path / name).chmod(0o700)
    result = subprocess.run([ROOT / "demo"], env={**os.environ, "PATH": str(tmp_path)}, capture_output=True, text=True)
    assert result.returncode == 1
    assert [problem for problem in problems if problem not in result.stderr] == []
    assert all(line.startswith("error: ") for line in result.stderr.splitlines())
