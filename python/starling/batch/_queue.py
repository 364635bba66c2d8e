"""Submits, lists and cancels jobs through the batch system's command line tools."""

from __future__ import annotations

import contextlib
import getpass
import logging
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Final

from starling.batch import _watchdog
from starling.batch._settings import Settings
from starling.batch._systems import BatchSystem

logger = logging.getLogger("starling.batch")

LIST_INTERVAL_SECONDS = 30.0
"""The minimum time between job listings. Sites ask their users not to poll the batch system often."""
_TIMEOUT_SECONDS: Final = 120


class JobQueue:
    """The jobs of one cluster. A watchdog process cancels them and deletes `secret_file` if this program is killed."""

    def __init__(self, system: BatchSystem, settings: Settings, secret_file: str) -> None:
        self._system = system
        self._submit_command = shlex.split(settings["submit_command"])
        self._cancel_command = shlex.split(settings["cancel_command"])
        self._uses_stdin = settings.get("use_stdin", False)
        self.ids: dict[str, str] = {}
        """The batch system's id of each job, by its name."""
        self._listed_at = time.monotonic()
        self._missing: set[str] = set()
        """The jobs that the last listing did not have."""
        self._watchdog = subprocess.Popen(
            [sys.executable, "-I", _watchdog.__file__, secret_file, *self._cancel_command],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,
        )

    def submit(self, name: str, script: str) -> None:
        """Submits a job. Raises `RuntimeError` with the batch system's message if that refuses."""
        if self._uses_stdin:
            output = _run(self._submit_command, script)
        else:
            with tempfile.NamedTemporaryFile("w", prefix="starling-", suffix=".sh") as file:
                file.write(script)
                file.flush()
                output = _run([*self._submit_command, file.name])
        # Sites print notices around the usual line, or have wrappers with a line of their own.
        found = re.search(self._system.job_id_pattern, output, re.MULTILINE) or re.search(r"(\d+)", output)
        if found is None:
            raise RuntimeError(f"{self._submit_command[0]} has printed no job id: {output!r}")
        self.ids[name] = found[1]
        self._notify_watchdog(f"+{found[1]}")

    def cancel(self, name: str) -> None:
        """Cancels a job, which may have ended."""
        if (job := self.ids.pop(name, None)) is None:
            return
        try:
            _run([*self._cancel_command, job])
        except RuntimeError as error:
            # Most systems fail for a job that has ended. If there was another cause, the watchdog tries again.
            logger.debug("job %s was not cancelled: %s", job, error)
        else:
            self._notify_watchdog(f"-{job}")

    def poll_ended(self) -> set[str]:
        """The names of the jobs that two listings in a row have missed. Empty if no listing is due, or it fails."""
        if time.monotonic() < self._listed_at + LIST_INTERVAL_SECONDS:
            return set()
        try:
            output = _run(self._system.list_command(getpass.getuser()))
        except RuntimeError as error:
            logger.debug("the jobs were not listed: %s", error)
            return set()
        finally:
            self._listed_at = time.monotonic()
        rows = (line.split() for line in output.splitlines())
        listed = {_job_number(row[0]) for row in rows if row and not self._system.is_over(row)}
        before, self._missing = (
            self._missing,
            {name for name, job in self.ids.items() if _job_number(job) not in listed},
        )
        return before & self._missing

    def close(self) -> None:
        """Cancels the jobs that are left, and deletes the secret."""
        # Forks of this program may keep the pipe open.
        if self._watchdog.returncode is None:
            self._watchdog.communicate(b"\n")

    def _notify_watchdog(self, line: str) -> None:
        assert self._watchdog.stdin is not None
        # Even without the watchdog, workers exit some time after losing their scheduler.
        with contextlib.suppress(BrokenPipeError):
            self._watchdog.stdin.write(f"{line}\n".encode())


def _job_number(job: str) -> str:
    """The numeric part of a job id, without the server and array index, which listings may add or truncate."""
    return re.split(r"\D", job)[0]


def _run(command: Sequence[str], stdin: str = "") -> str:
    """The output of a command. Raises `RuntimeError` if it fails."""
    # A user's filters would hide jobs, and Slurm would store the secret of another cluster with the job.
    environment = {name: value for name, value in os.environ.items() if not re.match("SQUEUE_|STARLING_SECRET$", name)}
    try:
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            errors="replace",
            env=environment,
            timeout=_TIMEOUT_SECONDS,
            start_new_session=True,
        )
    except OSError as error:
        raise RuntimeError(f"{command[0]} cannot be run ({error.strerror}): use a machine that submits jobs") from error
    except subprocess.TimeoutExpired as error:
        raise RuntimeError(f"{command[0]} has not answered after {_TIMEOUT_SECONDS} s") from error
    if done.returncode != 0:
        raise RuntimeError(f"{command[0]} has failed: {(done.stderr or done.stdout).strip()}")
    return done.stdout
