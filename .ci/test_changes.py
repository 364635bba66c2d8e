"""Tests which rotating steps a change runs, on real histories."""

import random
from pathlib import Path

import pytest

import changes
from steps import TURNS, Step

ROTATING = [Step(f"step-{turn}", "", "true", turn=turn, paths=(f"folder-{turn}",)) for turn in TURNS]


@pytest.fixture
def commit(monkeypatch, tmp_path):
    """Commits a change of a file, some minutes after the last commit. The history begins with the steps."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("STARLING_CI_BASE", raising=False)
    monkeypatch.delenv("STARLING_CI_TURN", raising=False)
    now = 1_800_000_000

    def commit(minutes, name="other", text=None):
        nonlocal now
        now += 60 * minutes
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text or str(now))
        monkeypatch.setenv("GIT_COMMITTER_DATE", f"{now} +0000")
        changes.git("add", name)
        assert changes.git("-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-m", name)

    changes.git("init")
    commit(0, ".ci/steps.py", f"from steps import Step\nROTATING = {ROTATING!r}")
    return commit


def due(cache=None, steps=ROTATING):
    return {step.turn for step in changes.due_steps(steps, changes.find_base(cache), cache)}


def test_landings_take_turns_without_a_cache(commit):
    for turn in (2, 3, 1, 2):
        commit(240)
        commit(10)
        assert due() == {turn}


@pytest.mark.parametrize("seed", range(4))
def test_any_three_landings_run_every_step(commit, seed):
    generator, runs = random.Random(seed), []
    for _ in range(12):
        commit(generator.randint(30, 300))
        for _ in range(generator.randint(0, 3)):
            commit(generator.randint(1, 55))
        cache = generator.choice([None, Path(".git")])
        runs.append(due(cache))
        changes.record_base(cache, changes.clean_head())
        assert len(runs) < 3 or set().union(*runs[-3:]) == set(TURNS)


def test_a_step_runs_out_of_turn_for_its_paths_or_its_command(commit):
    commit(240, "folder-1/README.md")
    assert due() == {2}
    assert due(steps=[ROTATING[0]._replace(command="false"), ROTATING[2]._replace(budget=1)]) == {1}
    commit(1, "folder-3/code")
    assert due() == {2, 3}
    Path("folder-1/untracked").touch()
    assert due() == {1, 2, 3}
    assert changes.clean_head() is None


def test_a_step_stays_due_until_a_run_passes(commit):
    cache = Path(".git")
    commit(240, "folder-1/code")
    changes.record_base(cache, changes.find_base(cache))
    commit(600)
    assert due(cache) == {1, 2, 3}
    changes.record_base(cache, changes.clean_head())
    assert due(cache) == {3}


def test_a_step_that_has_passed_is_due_again_only_after_a_further_change(commit):
    cache = Path(".git")
    commit(240, "folder-1/code")
    changes.record_pass(cache, ROTATING[0], changes.clean_head())
    commit(1)
    assert due(cache) == {2}
    commit(1, "folder-1/code")
    assert due(cache) == {1, 2}
    changes.record_pass(cache, ROTATING[0], changes.clean_head())
    changes.git("reset", "--hard", "HEAD~")
    assert due(cache) == {1, 2}


def test_a_step_runs_once_in_its_turn(commit):
    cache = Path(".git")
    commit(240)
    changes.record_pass(cache, ROTATING[1], changes.clean_head())
    commit(1)
    assert due(cache) == set()
    for _ in TURNS:
        commit(240)
    assert 2 in due(cache)


def test_a_long_change_keeps_its_first_commits(commit):
    commit(240, "folder-1/code")
    for _ in range(10):
        commit(25)
    assert due() == {1, 2}


def test_a_chosen_base_does_not_outlast_its_run(commit, monkeypatch):
    cache = Path(".git")
    commit(240, "folder-1/code")
    with monkeypatch.context() as patch:
        patch.setenv("STARLING_CI_BASE", "HEAD")
        assert due(cache) == {2}
        changes.record_base(cache, changes.clean_head())
    assert due(cache) == {1, 2}


def test_a_shallow_clone_runs_every_step(commit, monkeypatch):
    commit(240)
    commit(240)
    changes.git("clone", "--depth=2", Path.cwd().as_uri(), "shallow")
    monkeypatch.chdir("shallow")
    assert due() == set(TURNS)
