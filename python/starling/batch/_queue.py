"""Submits, lists and cancels the jobs of one cluster."""

from __future__ import annotations

import contextlib
import getpass
import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from starling._core import event_loop
from starling.batch import _commands, _watchdog
from starling.batch._job import Job, logger

LIST_INTERVAL_SECONDS = 30.0
"""The minimum time between job listings. Sites ask their users not to poll the batch system often."""


class JobQueue:
    """The jobs of one cluster. A watchdog process cancels them and deletes their files if this program is killed."""

    def __init__(self) -> None:
        self.jobs: dict[str, Job] = {}
        """The jobs that were submitted and not cancelled, by name."""
        self._listed_at = time.monotonic()
        self._missing: set[str] = set()
        """The jobs that the last listing did not have."""
        self._is_visible: dict[tuple[str, ...], bool] = {}
        """For each list command: whether it is known to show this cluster's jobs. A site's class or wrapper may submit
        them elsewhere, and then their absence means nothing."""
        self._watchdog = subprocess.Popen(
            [sys.executable, "-I", _watchdog.__file__],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,
        )

    def delete_on_close(self, path: str) -> None:
        """Has a file deleted when the queue is closed, or this program ends."""
        self._notify_watchdog("file", os.path.abspath(path))

    def submit(self, name: str, job: Job) -> None:
        """Submits a job. Raises `RuntimeError` with the batch system's message if that refuses."""
        run_coroutine(lambda: event_loop.settle(job.start()))
        if job.job_id is None and job.status != "running":
            raise RuntimeError(f"{type(job).__name__}.start has returned without a job: its log may have the reason")
        self.jobs[name] = job
        if not job._overrides("close", "_close_job", "_call"):
            self._guard(name, job)
        if (command := _list_command(job)) is None:
            return
        if command not in self._is_visible:
            self._is_visible[command] = _has_standard_submission(job)
            if not self._is_visible[command]:
                self._list(command)
        # If the usual listing has the job, then the usual command cancels it.
        if self._is_visible[command]:
            self._guard(name, job)

    def cancel(self, name: str) -> None:
        """Cancels a job, which may have ended."""
        if (job := self.jobs.pop(name, None)) is None:
            return
        run_coroutine(lambda: event_loop.settle(job.close()))
        if not job._is_cancel_pending:
            self._notify_watchdog("job", name, None)

    def poll_ended(self) -> dict[str, str]:
        """The jobs that two listings in a row have missed, each with the reason if it is known.

        The batch system is asked only if a listing is due.
        """
        exited = {name: "" for name, job in self.jobs.items() if job._has_exited()}
        if time.monotonic() < self._listed_at + LIST_INTERVAL_SECONDS:
            return exited
        missing: dict[str, str] = {}
        for command in {command for job in self.jobs.values() if (command := _list_command(job))}:
            missing |= self._list(command)
        self._listed_at = time.monotonic()
        before, self._missing = self._missing, set(missing)
        return exited | {name: reason for name, reason in missing.items() if name in before}

    def close(self) -> None:
        """Cancels the jobs that are left, and deletes the files."""
        # Forks of this program may keep the pipe open.
        if self._watchdog.returncode is None:
            self._watchdog.communicate(b"\n")

    def _list(self, command: tuple[str, ...]) -> dict[str, str]:
        """Runs a list command, and returns those of its jobs that are not active. Empty if it fails."""
        jobs = {name: job for name, job in self.jobs.items() if _list_command(job) == command}
        first = next(iter(jobs.values()))
        try:
            output = run_coroutine(lambda: _commands.run(command))
        except RuntimeError as error:
            if not first._system.is_empty_listing(str(error)):
                logger.debug("the jobs were not listed: %s", error)
                return {}
            output = ""
        reasons = _end_reasons(first, output.splitlines())
        numbers = {name: _job_number(str(job.job_id)) for name, job in jobs.items()}
        self._is_visible[command] |= any(number in reasons for number in numbers.values())
        if not self._is_visible[command]:
            return {}
        return {name: reason for name, number in numbers.items() if (reason := reasons.get(number, "")) is not None}

    def _guard(self, name: str, job: Job) -> None:
        if job.cancel_command and job.job_id is not None:
            self._notify_watchdog("job", name, [*shlex.split(job.cancel_command), str(job.job_id)])

    def _notify_watchdog(self, *message: object) -> None:
        assert self._watchdog.stdin is not None
        # Even without the watchdog, workers exit some time after losing their scheduler.
        with contextlib.suppress(BrokenPipeError):
            self._watchdog.stdin.write(f"{json.dumps(message)}\n".encode())


def run_coroutine(call: Callable[[], Awaitable[Any]]) -> Any:
    """Runs a coroutine on the loop that all jobs share, and waits for it. That is not the cluster's loop, on which the
    program may block, or close the cluster."""
    return event_loop.run_on(event_loop.shared_loop("starling-jobs"), call)


def _list_command(job: Job) -> tuple[str, ...] | None:
    if job.job_id is None or not job._system.list_command:
        return None
    program, *arguments = (word.format(user=getpass.getuser()) for word in job._system.list_command)
    return program, *job._list_options, *arguments, *job._list_operands


def _has_standard_submission(job: Job) -> bool:
    # Another server may hide its jobs from this machine.
    if job._list_operands or job._overrides("start", "_submit_job", "_call", "_job_id_from_submit_output"):
        return False
    return shlex.split(job.submit_command)[0] == job._system.submit_program


def _end_reasons(job: Job, lines: Iterable[str]) -> dict[str, str | None]:
    """The state of each job in a listing, by its number. An array is active while any of its rows is."""
    reasons: dict[str, str | None] = {}
    for columns in filter(None, map(str.split, lines)):
        if (number := _job_number(columns[0])) and reasons.get(number, "") is not None:
            reasons[number] = job._system.end_reason(columns)
    return reasons


def _job_number(job_id: str) -> str:
    """The first number of a job id, without the server and array index, which listings may add or truncate."""
    found = re.search(r"\d+", job_id)
    return found[0] if found else ""
