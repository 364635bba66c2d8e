"""Decides which of the rotating steps a change runs: those whose turn it is, and those that it touches.

A clone on a new machine has no record of earlier runs, so the turn follows from the history alone. CI runs between two
landings, which leaves a pause between their commits, and each such pause begins a turn. A change runs the turns of all
its commits, so a pause within it cannot make the rotation miss one.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

from steps import TURNS, Step

PAUSE_SECONDS = 30 * 60
"""At most the time from the last commit of a landing to the first commit of the next one."""
RECENT_SECONDS = 3 * 3600


def git(*arguments: str) -> str | None:
    """Runs git and returns its output, or None if it fails."""
    result = subprocess.run(["git", *arguments], capture_output=True, text=True)
    return result.stdout.strip() if result.returncode == 0 else None


def due_steps(rotating: Sequence[Step], base: str | None, cache: Path | None) -> dict[Step, str]:
    """The steps that the change since `base` has to run, each with the reason."""
    bases = {step: step_base(step, base, cache) for step in rotating}
    reasons = {step: find_reason(step, bases[step], has_passed=bases[step] != base) for step in rotating}
    return {step: reason for step, reason in reasons.items() if reason}


def find_reason(step: Step, base: str | None, has_passed: bool) -> str | None:
    """With `has_passed`, the step has passed at `base`, which is a commit of this change."""
    if step.turn == current_turn() and (not has_passed or os.environ.get("STARLING_CI_TURN")):
        return f"it is turn {step.turn}"
    if base is None:
        return "the base is unknown: see STARLING_CI_BASE in CONTRIBUTING.md"
    if step.turn in turns_since(base):
        return f"turn {step.turn} has come since {base}"
    if have_changed(step.paths, base):
        return f"its paths have changed since {base}"
    if step.command != commands_at(base).get(step.name):
        return f"its command has changed since {base}"
    return None


def current_turn() -> int:
    return int(os.environ.get("STARLING_CI_TURN") or TURNS[count_pauses("HEAD") % len(TURNS)])


def turns_since(base: str) -> set[int]:
    """The turns that have begun after `base`."""
    return {TURNS[count % len(TURNS)] for count in range(count_pauses(base) + 1, count_pauses("HEAD") + 1)}


def count_pauses(commit: str) -> int:
    return len(times_before_pauses(commit))


def times_before_pauses(commit: str) -> list[int]:
    """The times of the ancestors that a pause follows, the newest first."""
    times = map(int, (git("log", "--first-parent", "--format=%ct", commit) or "").split())
    return [earlier for later, earlier in pairwise(times) if later - earlier >= PAUSE_SECONDS]


def have_changed(paths: Sequence[str], base: str) -> bool:
    """True if the working tree differs from the base in these paths, other than in Markdown."""
    pathspec = ["--", *paths, ":!*.md"]
    return git("diff", "--name-only", base, *pathspec) != "" or git("status", "--porcelain", *pathspec) != ""


def commands_at(commit: str) -> dict[str, str]:
    module: dict[str, Any] = {}
    exec(git("show", f"{commit}:.ci/steps.py") or "", module)
    return {step.name: step.command for step in module.get("ROTATING", ())}


def find_base(cache: Path | None) -> str | None:
    """The commit before the change, or None if the clone has none or is shallow.

    In order of preference: STARLING_CI_BASE, the one that `record_base` has left in the cache, the merge base with
    `origin/main`, or the newest commit before a pause that is at least three hours older than HEAD.
    """
    if git("rev-parse", "--is-shallow-repository") != "false":
        return None
    base = os.environ.get("STARLING_CI_BASE") or recorded_base(cache)
    if base is None and (base := git("merge-base", "HEAD", "origin/main")) in (None, git("rev-parse", "HEAD")):
        latest = int(git("log", "-1", "--format=%ct") or 0) - RECENT_SECONDS
        base_time = next((time for time in times_before_pauses("HEAD") if time <= latest), None)
        base = git("rev-list", "-1", "--first-parent", f"--before=@{base_time}", "HEAD") if base_time else None
    return git("rev-parse", "--short", "--verify", f"{base}^{{commit}}") if base else None


def recorded_base(cache: Path | None) -> str | None:
    with contextlib.suppress(OSError, ValueError):
        return git("merge-base", "HEAD", (cache / "last-passed").read_text()) if cache else None
    return None


def record_base(cache: Path | None, commit: str | None) -> None:
    """Makes this commit the base of the next run. A run with a chosen base or turn may omit steps that are due."""
    if cache and commit and not (os.environ.get("STARLING_CI_BASE") or os.environ.get("STARLING_CI_TURN")):
        with contextlib.suppress(OSError):
            (cache / "last-passed").write_text(commit)


def step_base(step: Step, base: str | None, cache: Path | None) -> str | None:
    """The commit at which the step last passed, if that lies between `base` and HEAD. Otherwise `base`."""
    with contextlib.suppress(OSError, ValueError):
        passed = cache and (cache / f"last-passed-{step.name}").read_text()
        if base and passed and is_ancestor(base, passed) and is_ancestor(passed, "HEAD"):
            return git("rev-parse", "--short", passed)
    return base


def is_ancestor(earlier: str, later: str) -> bool:
    return git("merge-base", "--is-ancestor", earlier, later) is not None


def record_pass(cache: Path | None, step: Step, commit: str | None) -> None:
    if cache and commit:
        with contextlib.suppress(OSError):
            (cache / f"last-passed-{step.name}").write_text(commit)


def clean_head() -> str | None:
    """HEAD, unless the working tree differs from it."""
    return git("rev-parse", "HEAD") if git("status", "--porcelain") == "" else None
