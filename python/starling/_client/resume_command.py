"""The options of `python -m starling` that concern a journal."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable
from typing import Final, NoReturn

from starling._client.methods.resume import ResumeMethods
from starling._core.resume.description import describe
from starling._core.resume.job import Job, Options, announce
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
        switches = (name in options for name in _SWITCHES)
        open_job = functools.partial(_open, Options(options["--resume"], options.get("--resume-limit"), *switches))
        if any(os.environ.get(name, "1") != "1" for name in _RANK_COUNTS) or "PMIX_RANK" in os.environ:
            # All ranks run the script, and most become workers.
            ResumeMethods._open_launcher_job = open_job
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
    else:
        _finish()


def _open(options: Options) -> Job:
    job = ResumeMethods._launcher_job = Job(options)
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
    if (job := ResumeMethods._launcher_job) is None:
        return
    if not job.has_client and job.is_resuming:
        return announce("the program has created no Client, so the journal is kept")
    if not job.has_client:
        announce("the program has created no Client, so --resume had no effect")
    try:
        job.finish()
    except ResumeError as error:
        announce(f"the job has finished, but {error}. Use --start-over for the next job")


def _fail(message: str) -> NoReturn:
    print(f"python -m starling: {message}", file=sys.stderr)
    sys.exit(2)
