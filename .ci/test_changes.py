"""Tests the base of a change, and the files that it touches, on real histories."""

from pathlib import Path

import changes
from records import Records

NO_CACHE = Records(None)


def test_a_moved_file_has_changed_in_both_places(commit):
    base = commit("a/größe")
    changes.git("mv", "a", "b")
    Path("untracked").touch()
    assert changes.changed_files(base) == ["a/größe", "b/größe", "untracked"]
    assert changes.clean_head() is None


def test_the_base_is_the_chosen_commit_or_else_the_last_that_has_passed(commit, monkeypatch, tmp_path):
    records = Records(tmp_path)
    passed, later = commit(), commit()
    records.write_base(passed)
    assert changes.find_base(records) == passed
    monkeypatch.setenv("STARLING_CI_BASE", "HEAD")
    assert changes.find_base(records) == later


def test_a_pass_on_another_branch_counts_up_to_the_fork(commit, tmp_path):
    records = Records(tmp_path)
    fork = commit()
    records.write_base(commit())
    changes.git("reset", "--hard", fork)
    commit()
    assert changes.find_base(records) == fork


def test_the_base_of_a_clone_is_the_release_until_it_has_left_main(commit, monkeypatch):
    landed = commit()
    changes.git("clone", ".", "clone")
    monkeypatch.chdir("clone")
    assert changes.find_base(NO_CACHE) == changes.RELEASED_COMMIT.read_text()
    commit()
    assert changes.find_base(NO_CACHE) == landed


def test_a_shallow_clone_has_no_base(commit, monkeypatch):
    changes.git("clone", "--depth=1", Path.cwd().as_uri(), "shallow")
    monkeypatch.chdir("shallow")
    assert changes.find_base(NO_CACHE) is None
