"""Tests which Rust packages a change affects, on this workspace."""

import re
import subprocess
from pathlib import Path

from pool import ROOT
from rust_packages import find_affected, find_owner, read_workspace


def run(script):
    return subprocess.check_output(["bash", "-ec", script], cwd=ROOT, text=True).splitlines()


def test_python_and_pages_affect_no_package():
    for file in ["python/starling/client.py", "docs/python.md", "bench/counts/counts.json", ".ci/steps.py"]:
        assert find_affected(file) == set()


def test_a_change_reaches_all_dependents_and_nothing_else():
    affected = find_affected("crates/pyhost/blocks/src/lib.rs")
    assert affected >= {"starling-blocks", "starling-pyhost", "node", "starling-integration-tests"}
    assert affected.isdisjoint({"sim", "starling-arrays", "starling-frame", "starling-kernels", "starling-lake"})


def test_a_dev_dependency_affects_only_the_tests_that_use_it():
    affected = find_affected("actors/src/lib.rs")
    assert "starling-bag" in affected
    assert "starling-frame-common" not in affected


def test_the_lock_file_affects_all():
    assert find_affected("Cargo.lock") == {package.name for package in read_workspace()}


def test_files_that_a_package_names_by_a_relative_path_affect_it():
    checked = set()
    for line in run("""git grep -oE '"/?\\.\\./[^"]+' -- '*.rs'"""):
        source, relative = re.split(r':"/?', line)
        package = find_owner(source)
        for start in (Path(source).parent, package.folder):
            for path in (ROOT / start).glob(re.sub(r"\{.*\}", "*", relative)):
                if path.is_file() and path.resolve().is_relative_to(ROOT):
                    file = str(path.resolve().relative_to(ROOT))
                    assert package.name in find_affected(file), f"add {file} to OUTSIDE_INPUTS"
                    checked.add(file)
    assert checked >= {"docs/arrays.md", "dashboard/dist/app.js", "bench/src/tpch/queries/q01.sql"}
