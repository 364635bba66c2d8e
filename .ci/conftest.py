"""Fixtures: logs that stay out of `target/`, and a git repository of the test's own."""

import itertools
from pathlib import Path

import pytest

import changes
import pool
import times


@pytest.fixture(autouse=True)
def _logs(monkeypatch, tmp_path_factory):
    logs = tmp_path_factory.mktemp("logs")
    monkeypatch.setattr(pool, "LOGS", logs)
    monkeypatch.setattr(times, "LOGS", logs)
    monkeypatch.setattr(times, "LATEST", logs / "times.tsv")
    monkeypatch.setattr(times, "PARTS", logs / "test-times.tsv")
    for name in ("CI", "STARLING_CI_BASE", "STARLING_CI_STARTED", "STARLING_CACHE_GB", "STARLING_REAL_POSTS"):
        monkeypatch.delenv(name, raising=False)
    for name in changes.git("rev-parse", "--local-env-vars").split():
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def commit(monkeypatch, tmp_path):
    """Commits a change of a file, and returns the commit. The history begins with a release."""
    (tmp_path / "repository").mkdir()
    monkeypatch.chdir(tmp_path / "repository")
    versions = itertools.count()

    def commit(name="other", text=None):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text or str(next(versions)))
        changes.git("add", name)
        assert changes.git("-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-m", name)
        return changes.resolve("HEAD")

    changes.git("init", "--initial-branch=main")
    commit(str(changes.RELEASED_COMMIT), commit())
    return commit
