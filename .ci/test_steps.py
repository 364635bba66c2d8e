"""Tests the budgets and the other declarations of the steps."""

import re
import subprocess

import pytest

import times
from pool import ROOT
from steps import BASE, BUSY_CORES, REGULAR, ROTATING, STEPS, TOTAL_BUDGET, TURNS


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout


@pytest.mark.parametrize("turn", TURNS)
def test_the_budgets_of_a_run_fit_the_total(turn):
    steps = BASE + REGULAR + [step for step in ROTATING if step.turn == turn]
    assert sum(step.budget for step in steps) <= TOTAL_BUDGET, "make a step faster, or drop one"


def test_a_plain_test_fits_15_minutes():
    assert sum(step.budget for step in BASE) <= 15 * 60 * BUSY_CORES


def test_each_budget_covers_a_recorded_time():
    recorded = times.read(times.COMMITTED)
    assert [step.name for step in BASE + REGULAR if step.name not in recorded] == [], "use ./test --record STEP"
    assert [step.name for step in ROTATING if not step.budget] == []
    assert [step.name for step in STEPS if step.name in recorded and recorded[step.name].cpu > step.budget > 0] == []


def test_steps_need_only_earlier_ones():
    earlier = set()
    for step in STEPS:
        assert step.name not in earlier
        assert earlier >= set(step.needs), step.name
        earlier.add(step.name)


def test_rotating_steps_have_a_turn_and_paths_that_exist():
    assert [step.name for step in ROTATING if step.turn not in TURNS or not step.paths] == []
    assert [path for step in ROTATING for path in step.paths if not git("ls-files", path)] == []


def test_the_test_files_that_steps_name_exist():
    commands = [step.command for step in STEPS] + [(ROOT / "python/versions/check").read_text()]
    patterns = re.findall(r"tests/[\w/]*test_[\w{},]+\.py", " ".join(commands))
    listing = subprocess.run(["bash", "-c", f"ls {' '.join(patterns)}"], cwd=ROOT / "python", capture_output=True)
    assert patterns
    assert listing.stderr == b""


def test_nothing_advises_a_second_debug_build_of_datafusion():
    command = r"cargo (build|run|test|nextest run) -p (node|bench|starling-frame|starling-integration-tests)\b"
    assert git("grep", "-nE", command) == "", "advise ./build or ./test"


def test_what_runs_only_in_the_base_does_not_depend_on_features():
    """See the profile `full` in `.config/nextest.toml`."""
    modules = "|".join(re.findall(r"test\(/\^\((.*)\)::/\)\)\n", (ROOT / ".config/nextest.toml").read_text()))
    paths = git("ls-files", "starling/tests", "crates/bag/src").split()
    omitted = [path for path in paths if re.search(rf"/({modules}|embedding|processes)(/|\.rs)", path)]
    assert "starling/tests/clusters/snapshots.rs" in omitted
    assert git("grep", "-l", "feature =", *omitted) == ""
    assert not re.search(rf"mod ({modules});", git("grep", "-A1", "feature =", *paths))
