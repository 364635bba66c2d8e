"""Reads the working tree and its history: the content of each file, and the files that a change touches."""

from __future__ import annotations

import hashlib
import os
import subprocess
from pathlib import Path

from records import Records

RELEASED_COMMIT = Path("deploy/check/released-commit")

Tree = dict[str, str]
"""The digest of each file that git does not ignore, by its path."""


def git(*arguments: str) -> str | None:
    """Runs git and returns its output, or None if it fails."""
    result = subprocess.run(["git", *arguments], capture_output=True, text=True)
    return result.stdout.strip() if result.returncode == 0 else None


def list_files(*arguments: str) -> list[str]:
    """Runs a git command that prints paths with `-z`."""
    return os.fsdecode(subprocess.check_output(["git", *arguments])).split("\0")[:-1]


def resolve(commit: str) -> str | None:
    return git("rev-parse", "--verify", f"{commit}^{{commit}}")


def read_tree() -> Tree:
    """Empty outside of a git repository."""
    if not resolve("HEAD"):
        return {}
    tree = {}
    for name in list_files("ls-files", "-z", "--cached", "--others", "--exclude-standard"):
        path = Path(name)
        if path.is_symlink():
            tree[name] = os.readlink(path)
        elif path.is_file():
            is_executable = bool(path.stat().st_mode & 0o100)
            tree[name] = f"{hashlib.sha256(path.read_bytes()).hexdigest()} {is_executable}"
    return tree


def chosen_base() -> str | None:
    return os.environ.get("STARLING_CI_BASE") or None


def find_base(records: Records) -> str | None:
    """The commit before the change, or None if the history lacks it."""
    if chosen := chosen_base():
        return resolve(chosen)
    recorded = records.read_base()
    if recorded and (common := git("merge-base", "HEAD", recorded)):
        return common
    fork_point = git("merge-base", "HEAD", "origin/main")
    # A clone of `main` does not show which of its commits are new.
    if fork_point and fork_point != resolve("HEAD"):
        return fork_point
    return resolve(RELEASED_COMMIT.read_text().strip())


def changed_files(base: str) -> list[str]:
    """The files in which the working tree differs from the base. A renamed file is listed with both names."""
    tracked = list_files("diff", "-z", "--name-only", "--no-renames", base, "--")
    return tracked + list_files("ls-files", "-z", "--others", "--exclude-standard")


def clean_head() -> str | None:
    """HEAD, unless the working tree differs from it."""
    return resolve("HEAD") if git("status", "--porcelain") == "" else None
