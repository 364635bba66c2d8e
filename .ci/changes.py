"""Finds the commit at which a change begins, the files that it touches, and the optional steps that it has to run."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from steps import Step

RELEASED_COMMIT = Path("deploy/check/released-commit")


class Records:
    """The commits at which the regular steps, and each optional one, have last passed. They are files of the cache."""

    def __init__(self, cache: Path | None) -> None:
        self._cache = cache

    def read(self, step: Step | None = None) -> str | None:
        """The newest commit that the recorded one and HEAD have in common."""
        if self._cache:
            with contextlib.suppress(OSError, ValueError):
                return git("merge-base", "HEAD", (self._cache / _record_name(step)).read_text())
        return None

    def write(self, commit: str | None, step: Step | None = None) -> None:
        if self._cache and commit:
            with contextlib.suppress(OSError):
                (self._cache / _record_name(step)).write_text(commit)


def _record_name(step: Step | None) -> str:
    return f"last-passed-{step.name}" if step else "last-passed"


def git(*arguments: str) -> str | None:
    """Runs git and returns its output, or None if it fails."""
    result = subprocess.run(["git", *arguments], capture_output=True, text=True)
    return result.stdout.strip() if result.returncode == 0 else None


def resolve(commit: str) -> str | None:
    return git("rev-parse", "--verify", f"{commit}^{{commit}}")


def chosen_base() -> str | None:
    return os.environ.get("STARLING_CI_BASE") or None


def find_base(records: Records) -> str | None:
    """The commit before the change, or None if that is unknown."""
    if chosen := chosen_base():
        return resolve(chosen)
    if recorded := records.read():
        return recorded
    fork_point = git("merge-base", "HEAD", "origin/main")
    # A clone of `main` does not show which of its commits are new.
    return None if fork_point == resolve("HEAD") else fork_point


def find_step_base(step: Step, records: Records) -> str | None:
    """A commit at which the step has passed. If no later one is known, that is the last release."""
    if chosen := chosen_base():
        return resolve(chosen)
    return records.read(step) or find_base(records) or resolve(RELEASED_COMMIT.read_text().strip())


def record_bases(optional: Sequence[Step], records: Records) -> None:
    """Call this before a run. A step that then fails or is left out stays due, even if the run's base moves on."""
    if not chosen_base():
        for step in optional:
            records.write(find_step_base(step, records), step)
        records.write(find_base(records))


def due_steps(optional: Sequence[Step], records: Records) -> dict[Step, str]:
    """The steps that have to run, each with the reason."""
    reasons = {step: find_reason(step, find_step_base(step, records)) for step in optional}
    return {step: reason for step, reason in reasons.items() if reason}


def find_reason(step: Step, base: str | None) -> str | None:
    if base is None:
        return "the base is unknown: see STARLING_CI_BASE in CONTRIBUTING.md"
    # A page counts only if the step names it.
    if any(path in step.paths or not path.endswith(".md") for path in changed_files(base, step.paths)):
        return f"its paths have changed since {base:.8}"
    if step.command != commands_at(base).get(step.name):
        return f"its command has changed since {base:.8}"
    return None


def changed_files(base: str, paths: Sequence[str] = ()) -> list[str]:
    """The files in which the working tree differs from the base. A renamed file is listed with both names."""
    tracked = subprocess.check_output(["git", "diff", "-z", "--name-only", "--no-renames", base, "--", *paths])
    untracked = subprocess.check_output(["git", "ls-files", "-z", "--others", "--exclude-standard", "--", *paths])
    return os.fsdecode(tracked + untracked).split("\0")[:-1]


def commands_at(commit: str) -> dict[str, str]:
    module: dict[str, Any] = {}
    exec(git("show", f"{commit}:.ci/steps.py") or "", module)
    return {step.name: step.command for step in module.get("STEPS", ())}


def clean_head() -> str | None:
    """HEAD, unless the working tree differs from it."""
    return resolve("HEAD") if git("status", "--porcelain") == "" else None
