"""Decides whether a change has touched the paths of a slow step."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence

RECENT_SECONDS = 6 * 3600


def git(*arguments: str) -> str | None:
    """The output, or None if the command fails."""
    ended = subprocess.run(["git", *arguments], capture_output=True, text=True)
    return ended.stdout.strip() if ended.returncode == 0 else None


def find_base() -> str | None:
    """The commit before the change: STARLING_CI_BASE, or the point where this branch leaves `origin/main`, or else the
    last one that is six hours older than HEAD. None if the clone has no such commit."""
    if given := os.environ.get("STARLING_CI_BASE"):
        return git("rev-parse", "--short", "--verify", f"{given}^{{commit}}")
    base = git("merge-base", "HEAD", "origin/main")
    if base in (None, git("rev-parse", "HEAD")):
        committed = int(git("log", "-1", "--format=%ct") or 0)
        base = git("rev-list", "-1", "--first-parent", f"--before=@{committed - RECENT_SECONDS}", "HEAD")
    return git("rev-parse", "--short", base) if base else None


def have_changed(paths: Sequence[str], base: str | None) -> bool:
    """True if the working tree differs from the base in these paths, or if that is unknown."""
    return bool(paths) and (base is None or git("diff", "--name-only", base, "--", *paths) != "")
