"""Tests the base of a change, and which optional steps it runs, on real histories."""

import itertools
from pathlib import Path

import pytest

import changes
from changes import Records
from steps import Step

STEPS = [Step(name, "", "true", paths=(name, f"{name}.md")) for name in "abc"]
NO_CACHE = Records(None)
CACHE = Records(Path(".git"))


@pytest.fixture
def commit(monkeypatch, tmp_path):
    """Commits a change of a file, and returns the commit. The history begins with a release that has the steps."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("STARLING_CI_BASE", raising=False)
    versions = itertools.count()

    def commit(name="other", text=None):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text or str(next(versions)))
        changes.git("add", name)
        assert changes.git("-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-m", name)
        return changes.resolve("HEAD")

    changes.git("init", "--initial-branch=main")
    release = commit(".ci/steps.py", f"from steps import Step\nSTEPS = {STEPS!r}")
    commit(str(changes.RELEASED_COMMIT), release)
    return commit


def due(records=NO_CACHE, steps=STEPS):
    return "".join(step.name for step in changes.due_steps(steps, records))


def test_a_step_runs_for_its_paths_or_its_command(commit):
    commit("a/README.md")
    assert due() == ""
    assert due(steps=[STEPS[0]._replace(command="false"), STEPS[1]._replace(purpose="other")]) == "a"
    commit("c/code")
    assert due() == "c"
    commit("b.md")
    assert due() == "bc"
    Path("a/untracked").touch()
    assert due() == "abc"
    assert changes.clean_head() is None


def test_a_moved_file_has_changed_in_both_places(commit):
    base = commit("a/größe")
    changes.git("mv", "a", "b")
    assert changes.changed_files(base) == ["a/größe", "b/größe"]


def test_a_step_that_was_left_out_stays_due_when_the_base_moves_on(commit):
    commit("a/code")
    head = commit("b/code")
    changes.record_bases(STEPS, CACHE)
    CACHE.write(head)
    CACHE.write(head, STEPS[0])
    commit()
    assert changes.find_base(CACHE) == head
    assert due(CACHE) == "b"


def test_a_pass_on_another_branch_does_not_count(commit):
    CACHE.write(commit("a/code"), STEPS[0])
    changes.git("reset", "--hard", "HEAD~")
    commit("a/code")
    assert due(CACHE) == "a"


def test_a_chosen_base_does_not_outlast_its_run(commit, monkeypatch):
    commit("a/code")
    with monkeypatch.context() as patch:
        patch.setenv("STARLING_CI_BASE", "HEAD")
        changes.record_bases(STEPS, CACHE)
        assert due(CACHE) == ""
    assert due(CACHE) == "a"


def test_the_base_of_a_clone_is_known_only_once_it_has_left_main(commit, monkeypatch):
    landed = commit("a/code")
    changes.git("clone", ".", "clone")
    monkeypatch.chdir("clone")
    assert (changes.find_base(NO_CACHE), due()) == (None, "a")
    commit("b/code")
    assert (changes.find_base(NO_CACHE), due()) == (landed, "b")


def test_a_shallow_clone_runs_every_step(commit, monkeypatch):
    changes.git("clone", "--depth=1", Path.cwd().as_uri(), "shallow")
    monkeypatch.chdir("shallow")
    assert (changes.find_base(NO_CACHE), due()) == (None, "abc")
