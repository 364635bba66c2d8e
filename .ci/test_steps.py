"""Tests the declarations of the steps."""

import json
import re
import subprocess

import pytest

import changes
import times
from inputs import is_input, is_own, matches
from planning import WITHOUT_RUST
from pool import ROOT
from records import Records
from steps import GATE, ON_WHOLE_PRODUCT, OPTIONAL, TEST_BUILD
from units import list_steps, list_units

BUSY_CORES = 1.9
"""How many of 2 cores a run keeps busy, on average."""
VERSION_UNITS = [f"{age}-versions" for age in ("oldest", "aged", "engine", "newest")]


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout


def test_each_step_that_is_listed_by_hand_has_a_recorded_time():
    """A folder or a package that is discovered gets a default until it has one."""
    recorded = times.read(times.COMMITTED)
    missing = [step.name for step in [*GATE, TEST_BUILD, *OPTIONAL, *ON_WHOLE_PRODUCT] if step.name not in recorded]
    assert missing == [], "use ./test --record"


def test_each_unit_fits_between_the_gate_and_the_earliest_deadline():
    """Otherwise it could stay due for ever. This compares committed records, and reads no clock."""
    recorded = times.read(times.COMMITTED)
    # Without a change of Rust, the builds have nothing to do.
    gate_seconds = sum(recorded[step.name].cpu for step in GATE if not step.name.endswith("-build")) / BUSY_CORES
    seconds_left = 60 * WITHOUT_RUST.minute - gate_seconds
    seconds = {unit.name: times.expected_seconds(unit, Records(None)) for unit in list_units()}
    assert [name for name in seconds if seconds[name] > seconds_left] == [], "divide these"
    assert seconds_left > times.CACHED_SECONDS_MAX


def test_steps_need_only_earlier_ones():
    earlier = set()
    for step in list_steps():
        assert step.name not in earlier
        assert earlier >= set(step.needs), step.name
        earlier.add(step.name)


def test_units_have_inputs_that_exist(monkeypatch):
    monkeypatch.chdir(ROOT)
    files = list(changes.read_tree())
    assert [step for step in list_steps() if step.is_unit] == list_units()
    assert set(OPTIONAL) < set(list_units())
    paths = {path for unit in list_units() for path in unit.paths}
    assert [path for path in paths if not any(matches(file, path) for file in files)] == []


@pytest.mark.parametrize("name", ["dask-suites", "upstream", "libraries", "upgrade", *VERSION_UNITS])
def test_all_product_code_is_an_input_of_the_suites(name):
    (unit,) = [unit for unit in list_units() if unit.name == name]
    sources = ["python/starling/*.py", "actors/src", "runtime/src", "node/src", "starling/src", "dashboard/dist"]
    sources += [f"crates/{crate}/src" for crate in ("core", "pyhost", "pyhost/blocks", "frame", "kernels", "lake")]
    assert [file for file in git("ls-files", *sources).split() if not is_input(unit, file)] == []
    assert not is_own(unit, "crates/core/src/scheduler/mod.rs")


def test_only_a_change_of_the_protocol_moves_upgrade_to_the_front():
    (unit,) = [unit for unit in list_units() if unit.name == "upgrade"]
    assert is_own(unit, "crates/core/src/wire.rs")
    assert not is_own(unit, "python/starling/client.py")


def test_the_default_members_are_the_minimal_program_and_what_needs_no_datafusion():
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT))
    defaults = [each for each in metadata["packages"] if each["id"] in metadata["workspace_default_members"]]
    listing = ["bash", "-c", '. .ci/minimal.sh; echo "${base_packages[@]}"']
    base = subprocess.check_output(listing, cwd=ROOT, text=True).split()
    others = ["starling-entities", "starling-kernels", "starling-examples", "starling-service-examples"]
    assert {package["name"] for package in defaults} == {*base, *others}
    assert [package["default_run"] for package in defaults if package["default_run"]] == ["starling-minimal"]


def test_the_scripts_of_the_first_commands_need_neither_bash_4_nor_gnu_tools():
    scripts = ["demo", "test", ".ci/minimal.sh", ".ci/rust-tests", ".ci/skip", "python/check"]
    commands = r"\b(mapfile|readarray|coproc|realpath|readlink|flock|sha256sum|nproc|timeout|stat|tac)\b"
    options = r"(declare|local) -[An]|sed -i|-printf|grep -\w*P"
    syntax = r"\$\{\w+(,|\^|@)|&>>|\|&|;;&"
    assert git("grep", "-nP", f"{commands}|{options}|{syntax}", "--", *scripts) == ""


@pytest.mark.parametrize(
    ("file", "due", "not_due"),
    [
        ("crates/core/src/wire.rs", "upgrade rust-sim rust-integration-tests python-client blocks", "rust-kernels"),
        ("python/starling/client.py", "python-client python-sql-1 blocks", "rust-node rust-doc-examples image"),
        ("docs/python.md", "rust-pages", "python-client rust-node"),
        ("docs/getting-started-python.md", "python-package rust-pages", "python-client"),
        ("deploy/docker/README.md", "", "image deploy-lints"),
    ],
)
def test_a_file_is_an_input_of_the_units_that_it_can_break(file, due, not_due):
    units = {unit.name: unit for unit in list_units()}
    assert [name for name in due.split() if not is_input(units[name], file)] == []
    assert [name for name in not_due.split() if is_input(units[name], file)] == []


def test_the_test_files_that_steps_name_exist():
    commands = [step.command for step in list_steps()] + [(ROOT / "python/versions/check").read_text()]
    patterns = re.findall(r"(?<!-)tests/[\w/]*test_[\w{},]+\.py", " ".join(commands))
    listing = subprocess.run(["bash", "-c", f"ls {' '.join(patterns)}"], cwd=ROOT / "python", capture_output=True)
    assert patterns
    assert listing.stderr == b""


def test_nothing_advises_a_second_debug_build_of_datafusion():
    command = r"cargo (build|run|test|nextest run) -p (node|bench|starling-frame|starling-integration-tests)\b"
    assert git("grep", "-nE", command) == "", "advise ./build or ./test"


def test_only_ci_run_knows_the_folder_beside_the_repository():
    assert git("grep", "-l", r"\.\./shared\b").split() == [".ci/run"]


def test_what_runs_only_in_the_base_does_not_depend_on_features():
    """See the profile `full` in `.config/nextest.toml`."""
    modules = "|".join(re.findall(r"test\(/\^\((.*)\)::/\)\)\n", (ROOT / ".config/nextest.toml").read_text()))
    paths = git("ls-files", "starling/tests", "crates/bag/src").split()
    omitted = [path for path in paths if re.search(rf"/({modules}|embedding|processes|soak)(/|\.rs)", path)]
    assert "starling/tests/clusters/snapshots.rs" in omitted
    assert git("grep", "-l", "feature =", *omitted) == ""
    assert not re.search(rf"mod ({modules});", git("grep", "-A1", "feature =", *paths))
