"""Tests the checkout in which CI builds."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest

import changes
from pool import ROOT


@pytest.fixture
def folder(commit, tmp_path):
    commit(".ci/checkout", (ROOT / ".ci/checkout").read_text())
    commit(".gitignore", "/target\nignored\n")
    return tmp_path / "checkout"


def update(folder, *options, **variables):
    command = ["bash", ".ci/checkout", *options, folder]
    return subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True)


def create(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("left")


def test_it_has_the_working_tree_and_only_changed_files_are_touched(commit, folder):
    for name in ("same", "edited", "deleted"):
        head = commit(name)
    assert update(folder).returncode == 0
    mtime = (folder / "same").stat().st_mtime_ns
    assert changes.git("-C", folder, "status", "--porcelain") == ""
    create(folder, "ignored", "stray/file", "edited")

    Path("edited").write_text("new")
    Path("untracked").touch()
    Path("deleted").unlink()
    status, tree = changes.git("status", "--porcelain"), changes.read_tree()
    assert update(folder).returncode == 0

    assert changes.git("status", "--porcelain") == status
    os.chdir(folder)
    assert (changes.read_tree(), changes.resolve("HEAD")) == (tree, head)
    assert (folder / "same").stat().st_mtime_ns == mtime
    assert not (folder / "ignored").exists()


def test_it_knows_origin_main_also_from_a_shallow_clone(commit, folder, monkeypatch):
    landed = commit()
    changes.git("clone", "--depth=1", Path.cwd().as_uri(), "../shallow")
    monkeypatch.chdir("../shallow")
    commit()
    assert update(folder).returncode == 0
    assert changes.git("-C", folder, "merge-base", "HEAD", "origin/main") == landed


def test_a_whole_clone_replaces_a_shallow_history(commit, folder):
    changes.git("clone", "--depth=1", Path.cwd().as_uri(), "../shallow")
    with contextlib.chdir("../shallow"):
        assert update(folder).returncode == 0
    assert update(folder).returncode == 0
    assert changes.git("-C", folder, "log", "--format=%H") == changes.git("log", "--format=%H")


@pytest.mark.parametrize("damaged", ["HEAD", "index.lock"])
def test_a_damaged_checkout_is_repaired_and_no_other_repository_is_touched(commit, folder, damaged):
    folder = Path("target/cache/checkout").absolute()
    assert update(folder).returncode == 0
    (folder / ".git" / damaged).write_text("")
    head = commit("new")
    Path("new").write_text("edited")

    assert update(folder, GIT_DIR=str(Path(".git").absolute())).returncode == 0

    assert (folder / "new").read_text() == "edited"
    assert changes.git("-C", folder, "rev-parse", "--show-toplevel", "HEAD").split() == [str(folder), head]
    assert changes.git("status", "--porcelain", "--branch").splitlines() == ["## main", " M new"]


def test_only_the_intermediate_files_of_cargo_stay(folder):
    assert update(folder).returncode == 0
    create(folder / "target", "debug/build/node/1/out/libnode.rlib", "debug/node", "debug/examples/shop")
    create(folder / "target", "api/x.json", "logs/a.log")
    assert update(folder).returncode == 0
    assert [path.name for path in folder.glob("target/*/**/*") if path.is_file() and "logs" not in path.parts] == [
        "libnode.rlib"
    ]
    assert Path("target/logs/a.log").exists()


@pytest.mark.parametrize(("options", "variables"), [(["--cold"], {}), ([], {"STARLING_CACHE_GB": "0.000001"})])
def test_a_release_or_the_bound_starts_from_nothing(folder, options, variables):
    assert update(folder).returncode == 0
    create(folder / "target", "debug/build/node/1/out/node", "logs/a.log")
    assert update(folder, *options, **variables).returncode == 0
    assert os.listdir(folder / "target") == ["logs"]
    assert Path("target/logs/a.log").exists()


def test_the_bound_counts_only_what_would_stay(folder):
    assert update(folder).returncode == 0
    create(folder / "target", "debug/build/node/1/out/node")
    (folder / "target/image").write_bytes(os.urandom(3_000_000))
    assert update(folder, STARLING_CACHE_GB="0.001").returncode == 0
    assert (folder / "target/debug/build/node/1/out/node").exists()


def test_a_folder_with_other_files_is_refused(folder):
    create(folder, "mine")
    assert "its files would be deleted" in update(folder).stderr
    assert os.listdir(folder) == ["mine"]
