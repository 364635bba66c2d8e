"""The private files that jobs read, so that scripts and command lines contain only their paths."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from typing import Final

from starling._clusters.deploy.companion import find_binary
from starling.errors import StarlingError

_TICKET_LIFETIME: Final = "3650d"
"""A ticket is of no use once its cluster has closed, since each cluster has a new secret."""


def write_ticket(folder: str, secret_file: str, address: str) -> str:
    """Writes a worker ticket, and returns the file's path."""
    options = ["--role=worker", f"--expires={_TICKET_LIFETIME}", f"--secret-file={secret_file}", f"--address={address}"]
    command = [find_binary(), "ticket", *options, f"--config={os.devnull}"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode != 0:
        raise StarlingError(f"the ticket for the jobs was not issued: {done.stderr.strip()}")
    return write_private(folder, ".ticket", done.stdout)


def write_environment(folder: str, variables: Mapping[str, str]) -> str | None:
    """Writes environment variables for `--environment-file`, and returns the path; `None` without any."""
    return write_private(folder, ".json", json.dumps(variables)) if variables else None


def load(arguments: Sequence[str]) -> list[str]:
    """In a job: sets the variables of `--environment-file`, and returns the other arguments of the node."""
    others: list[str] = []
    words = iter(arguments)
    for word in words:
        if word == "--environment-file":
            with open(_locate(next(words, ""))) as file:
                os.environ.update(json.load(file))
        else:
            others.append(_locate(word) if others[-1:] == ["--secret-file"] else word)
    return others


def _locate(path: str) -> str:
    """The copy of a file that HTCondor has transferred to the job, if the original cannot be seen from there."""
    copy = os.path.join(os.environ.get("_CONDOR_SCRATCH_DIR", os.devnull), os.path.basename(path))
    return copy if os.path.exists(copy) and not os.access(path, os.R_OK) else path


def write_private(folder: str | None, suffix: str, text: str) -> str:
    """Writes a new file that only this user can read, and returns its absolute path."""
    descriptor, path = tempfile.mkstemp(prefix="starling-", suffix=suffix, dir=folder)
    with open(descriptor, "w") as file:
        file.write(text)
    return path
