"""Tests the declarations of the steps."""

import re
import subprocess

import times
from pool import ROOT
from steps import BASE, OPTIONAL, REGULAR, STEPS


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout


def test_each_step_of_ci_has_a_recorded_time():
    recorded = times.read(times.COMMITTED)
    assert [step.name for step in BASE + REGULAR + OPTIONAL if step.name not in recorded] == [], "use ./test --record"


def test_steps_need_only_earlier_ones():
    earlier = set()
    for step in STEPS:
        assert step.name not in earlier
        assert earlier >= set(step.needs), step.name
        earlier.add(step.name)


def test_optional_steps_have_paths_that_exist():
    assert [step for step in STEPS if step.paths] == OPTIONAL
    assert [path for step in OPTIONAL for path in step.paths if not git("ls-files", path)] == []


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
