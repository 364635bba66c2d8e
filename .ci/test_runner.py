"""Tests how `./test` runs steps and counts results, and that `./demo` reports missing tools before it builds."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import pool
import runner
import times
from outcomes import Outcome, print_summary, shows_failure
from records import Records
from steps import ALONE, PRODUCTS, Step

ROOT = Path(__file__).resolve().parent.parent
SKIP = ".ci/skip sshd 'no server'; exit 77"


def run(*steps: Step) -> list[Outcome]:
    return pool.run_steps(steps, {}, lambda outcome: None)


def test_a_skip_is_listed_and_fails_only_ci(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    outcomes = run(Step("ssh", "", SKIP))
    assert outcomes[0].counts == {"skipped": 1}
    assert not outcomes[0].is_complete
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


def test_a_failure_stops_only_the_steps_that_need_it() -> None:
    outcomes = run(
        Step("a", "", "false; true"),
        Step("b", "", "true", needs=("a",)),
        Step("c", "", "true", needs=("b",)),
        Step("d", "", "true", needs=("not-selected",)),
        Step("e", "", "true", needs=("d",)),
    )
    assert {outcome.step.name: outcome.has_failed for outcome in outcomes} == {"a": True, "d": False, "e": False}


@pytest.mark.parametrize("line", ["..F.", "..sE....   [ 40%]", "   FAIL [ 0.1s] node a", " TIMEOUT [ 90.0s] node a"])
def test_a_failed_test_shows_in_an_unfinished_log(line: str) -> None:
    passing = "....s.x.   [ 20%]\n   PASS [  1.500s] node::cli FAIL\n   SLOW [> 30.0s] node b\nFinished\n"
    assert not shows_failure(passing)
    assert shows_failure(passing + line)


@pytest.mark.parametrize(
    ("named", "built", "added"),
    [
        ("blocks", "", "minimal-build python-packages"),
        ("blocks", "python-packages", "minimal-build"),
        ("blocks", "minimal-build python-packages", ""),
        ("takeover full-build", "python-packages", "minimal-build"),
        ("hdfs", "python-packages", "full-build"),
    ],
)
def test_only_adds_the_builds_that_are_missing(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, named: str, built: str, added: str
) -> None:
    for name in built.split():
        (tmp_path / PRODUCTS[name]).parent.mkdir(parents=True)
        (tmp_path / PRODUCTS[name]).touch()
    selected = list[Step]()
    monkeypatch.setattr(runner, "ROOT", tmp_path)
    monkeypatch.setattr(runner, "run", lambda steps, *_: selected.extend(steps))
    monkeypatch.setattr(sys, "argv", ["test", "--only", *named.split()])
    runner.run_selection(runner.parse_options(), Records(None))
    assert sorted(step.name for step in selected) == sorted([*named.split(), *added.split()])


def test_times_add_up_by_package_and_file() -> None:
    log = "   PASS [  1.500s] ( 1/20) node::cli a::b\n   PASS [  2.000s] node c\nfile time: 4.0 s tests/test_a.py\n"
    assert times.sum_by_part(log) == {"tests/test_a.py": 4, "node": 3.5}


def test_steps_run_side_by_side(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    outcomes = run(Step("a", "", f"timeout 60 tee {pipe}"), Step("b", "", f"timeout 60 cat {pipe}"))
    assert [outcome.verdict for outcome in outcomes] == ["passed", "passed"]


def test_loads_and_locks_keep_steps_apart() -> None:
    busy, alone = Step("busy", "", ""), Step("alone", "", "", load=ALONE)
    build = Step("build", "", "", locks=("cargo",), can_yield=True)
    assert pool.steps_to_start([alone, busy], [build]) == [alone]
    assert pool.steps_to_start([busy, build], [alone]) == [build]
    assert pool.steps_to_start([alone, busy, build], [busy]) == [build]
    assert pool.steps_to_start([build, busy], [build]) == [busy]
    assert len(pool.steps_to_start([busy] * 9, [])) == ALONE // busy.load


def test_the_summary_has_notices_and_what_did_not_run(capsys: pytest.CaptureFixture[str]) -> None:
    command = "echo 'notice: more calls'"
    assert print_summary(run(Step("slow", "", command)), {"not due": [Step("other", "", "")]}, 0)
    printed = capsys.readouterr().out
    assert [text for text in ("slow: more calls", "(not due):\n  other") if text not in printed] == []


def test_the_summary_names_the_failed_tests(capsys: pytest.CaptureFixture[str]) -> None:
    nextest_line = "        FAIL [   0.012s] ( 3/40) starling-core record::tests::cut"
    pytest_line = "FAILED tests/test_joins.py::test_left - assert 1 == 2"
    command = f"echo '{nextest_line}'; echo '{nextest_line}'; echo '{pytest_line}'; exit 1"
    assert not print_summary(run(Step("unit", "", command)), {}, 0)
    summary = capsys.readouterr().out.partition("Failed tests")[2]
    assert summary.splitlines()[1:3] == [
        "  unit: starling-core record::tests::cut",
        "  unit: tests/test_joins.py::test_left - assert 1 == 2",
    ]


@pytest.mark.parametrize(
    ("tools", "problems"),
    [
        ({}, ["Rust 1.100 or later is missing", "a C compiler is missing", "Python 3.10 or later is missing"]),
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
