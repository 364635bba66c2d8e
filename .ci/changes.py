"""Decides whether a change has touched the paths of a slow step."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

RECENT_SECONDS = 6 * 3600


def git(*arguments: str) -> str | None:
    """Runs git and returns its output, or None if it fails."""
    result = subprocess.run(["git", *arguments], capture_output=True, text=True)
    return result.stdout.strip() if result.returncode == 0 else None


def find_base() -> str | None:
    """The commit before the change, or None if the clone has none.

    In order of preference: STARLING_CI_BASE, the last commit that passed with this cache, the merge base with
    `origin/main`, or the newest commit that is at least six hours older than HEAD.
    """
    base = os.environ.get("STARLING_CI_BASE") or last_passed()
    if base is None and (base := git("merge-base", "HEAD", "origin/main")) in (None, git("rev-parse", "HEAD")):
        head_time = int(git("log", "-1", "--format=%ct") or 0)
        base = git("rev-list", "-1", "--first-parent", f"--before=@{head_time - RECENT_SECONDS}", "HEAD")
    return git("rev-parse", "--short", "--verify", f"{base}^{{commit}}") if base else None


def record_path() -> Path | None:
    cache = os.environ.get("STARLING_CACHE")
    return Path(cache) / "last-passed" if cache and cache != "off" else None


def last_passed() -> str | None:
    path = record_path()
    commit = path.read_text() if path and path.exists() else None
    return commit if commit and git("cat-file", "-e", commit) is not None else None


def record_pass() -> None:
    """Makes HEAD the next base, unless the working tree differs from it."""
    if (path := record_path()) and git("status", "--porcelain") == "":
        with contextlib.suppress(OSError):
            path.write_text(git("rev-parse", "HEAD") or "")


def have_changed(paths: Sequence[str], base: str | None) -> bool:
    """True if the working tree differs from the base in these paths or in the steps, or if that is unknown."""
    if not paths or base is None:
        return bool(paths)
    paths = [*paths, ".ci/steps.py"]
    return git("diff", "--name-only", base, "--", *paths) != "" or git("status", "--porcelain", "--", *paths) != ""
