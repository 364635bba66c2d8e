"""The options of `python -m starling` that concern a journal."""

from __future__ import annotations

import functools
import os
import signal
import sys
from collections.abc import Callable
from typing import Final, NoReturn

from starling._core.task_context import OBSERVE_VARIABLE
from starling._resume.description import describe
from starling._resume.hooks import launcher
from starling._resume.journal_run import JournalRun, Options
from starling._resume.manifest import ProgramIdentity
from starling._resume.summary import announce
from starling.errors import ResumeError

_WITH_VALUE: Final = ("--resume", "--resume-limit", "--describe-journal")
_SWITCHES: Final = ("--resume-anyway", "--start-over")
_RANK_COUNTS: Final = ("SLURM_STEP_NUM_TASKS", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE")


def run(run_program: Callable[[], None]) -> None:
    """Removes the options from `sys.argv`, and runs the program as one run of a resumable job."""
    options = _take_options()
    try:
        if "--describe-journal" in options:
            return _describe(options)
        if "--resume" not in options:
            _fail(f"{next(iter(options))} needs --resume DIR")
        if len(sys.argv) < 2 or (sys.argv[1].startswith("-") and sys.argv[1] not in ("-m", "-c")):
            _fail("give a script, -m MODULE or -c CODE after the options of --resume DIR")
        has_ranks = any(os.environ.get(name, "1") != "1" for name in _RANK_COUNTS) or "PMIX_RANK" in os.environ
        job_options = Options(
            options["--resume"],
            options.get("--resume-limit"),
            resume_anyway="--resume-anyway" in options,
            start_over="--start-over" in options,
            program=ProgramIdentity.of_command(sys.argv[1:]),
            is_from_start=not has_ranks,
        )
        open_job = functools.partial(_open, job_options)
        os.environ[OBSERVE_VARIABLE] = "1"
        if has_ranks:
            # All ranks run the script, and most become workers.
            launcher.open_job = open_job
        else:
            open_job()
    except (ResumeError, ValueError, OSError) as error:
        _fail(str(error))
    try:
        run_program()
    except SystemExit as ending:
        if ending.code in (None, 0):
            _finish()
        raise
    except KeyboardInterrupt:
        if (job := launcher.job) is not None:
            announce(f"interrupted: the journal {job.root.location} is kept, so run the same command again to go on")
        sys.exit(128 + signal.SIGINT)
    else:
        _finish()


def _open(options: Options) -> JournalRun:
    job = launcher.job = JournalRun(options)
    return job


def _take_options() -> dict[str, str]:
    options = {}
    while len(sys.argv) > 1:
        name, has_value, value = sys.argv[1].partition("=")
        if name in _WITH_VALUE and not has_value:
            if len(sys.argv) < 3 or sys.argv[2].startswith("-"):
                _fail(f"{name} needs a value")
            value = sys.argv.pop(2)
        elif name not in _WITH_VALUE and sys.argv[1] not in _SWITCHES:
            break
        options[name] = value
        del sys.argv[1]
    if not options:
        _fail(f"{sys.argv[1]} is not an option: see --help")
    return options


def _describe(options: dict[str, str]) -> None:
    if len(options) > 1 or len(sys.argv) > 1:
        _fail("--describe-journal takes only a folder")
    text = describe(options["--describe-journal"])
    print(text or f"there is no unfinished job in {options['--describe-journal']}")
    sys.exit(0 if text else 1)


def _finish() -> None:
    if (job := launcher.job) is None:
        return
    if not job.has_client and job.is_resuming:
        return announce("the program has created no Client, so the journal is kept")
    if not job.has_client:
        announce("the program has created no Client, so --resume had no effect")
    try:
        job.finish()
    except ResumeError as error:
        if job.is_open:
            _fail(str(error))
        announce(f"the job has finished, but {error}. Use --start-over for the next job")


def _fail(message: str) -> NoReturn:
    print(f"python -m starling: {message}", file=sys.stderr)
    sys.exit(2)
