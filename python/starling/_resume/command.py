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

_OPTIONS_WITH_VALUE: Final = ("--resume", "--resume-limit", "--describe-journal")
_SWITCHES: Final = ("--resume-anyway", "--start-over")
_RANK_COUNT_VARIABLES: Final = ("SLURM_STEP_NUM_TASKS", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE")
"""The environment variables in which Slurm and MPI give the number of processes that they have started."""


def run(run_program: Callable[[], None]) -> None:
    """Removes the options from `sys.argv`, and runs the program as one run of a resumable job."""
    options = _pop_options()
    try:
        if "--describe-journal" in options:
            _describe_journal(options)
        _prepare_job(options)
    except (ResumeError, ValueError, OSError) as error:
        _fail(str(error))
    try:
        run_program()
    except SystemExit as exit_request:
        if exit_request.code in (None, 0):
            _finish_job()
        raise
    except KeyboardInterrupt:
        if (job := launcher.job) is not None:
            announce(f"interrupted: the journal {job.root.location} is kept, so run the same command again to continue")
        # Shells report this status for a process that Ctrl-C has killed.
        sys.exit(128 + signal.SIGINT)
    else:
        _finish_job()


def _pop_options() -> dict[str, str]:
    """Removes the leading options of journals from `sys.argv`, and returns their values. A switch's value is empty."""
    options = {}
    while len(sys.argv) > 1:
        argument = sys.argv[1]
        name, equals_sign, value = argument.partition("=")
        if name not in _OPTIONS_WITH_VALUE and argument not in _SWITCHES:
            break
        if name in _OPTIONS_WITH_VALUE and not equals_sign:
            if len(sys.argv) < 3 or sys.argv[2].startswith("-"):
                _fail(f"{name} needs a value")
            value = sys.argv.pop(2)
        options[name] = value
        del sys.argv[1]
    if not options:
        _fail(f"{sys.argv[1]} is not an option: see --help")
    return options


def _describe_journal(options: dict[str, str]) -> NoReturn:
    if len(options) > 1 or len(sys.argv) > 1:
        _fail("--describe-journal takes only a folder")
    location = options["--describe-journal"]
    text = describe(location)
    if not text:
        print(f"there is no unfinished job in {location}")
        sys.exit(1)
    print(text)
    sys.exit(0)


def _prepare_job(options: dict[str, str]) -> None:
    """Opens the journal, or lets the program's first client open it."""
    if "--resume" not in options:
        _fail(f"{next(iter(options))} needs --resume DIR")
    if not _names_program(sys.argv[1:]):
        _fail("pass a script, -m MODULE or -c CODE after the options of --resume DIR")
    has_ranks = _is_one_of_several_ranks()
    job_options = Options(
        options["--resume"],
        options.get("--resume-limit"),
        resume_anyway="--resume-anyway" in options,
        start_over="--start-over" in options,
        program=ProgramIdentity.of_command(sys.argv[1:]),
        is_from_start=not has_ranks,
    )
    os.environ[OBSERVE_VARIABLE] = "1"
    if has_ranks:
        # All ranks run the script, and most become workers. Only the rank that creates a client may take the lease.
        launcher.open_job = functools.partial(_open_job, job_options)
    else:
        _open_job(job_options)


def _names_program(arguments: list[str]) -> bool:
    """True if the arguments begin with a script, `-m` or `-c`."""
    if not arguments:
        return False
    return arguments[0] in ("-m", "-c") or not arguments[0].startswith("-")


def _is_one_of_several_ranks() -> bool:
    has_other_ranks = any(os.environ.get(name, "1") != "1" for name in _RANK_COUNT_VARIABLES)
    return has_other_ranks or "PMIX_RANK" in os.environ


def _open_job(options: Options) -> JournalRun:
    launcher.job = JournalRun(options)
    return launcher.job


def _finish_job() -> None:
    """Deletes the job from the journal, after the program has succeeded."""
    job = launcher.job
    if job is None:
        return
    if not job.has_client:
        if job.is_resuming:
            announce("the program has created no Client, so the journal is kept")
            return
        announce("the program has created no Client, so --resume had no effect")
    try:
        job.finish()
    except ResumeError as error:
        # An open job has failed its final checks. A closed one has passed them, but could not be deleted.
        if job.is_open:
            _fail(str(error))
        announce(f"the job has finished, but {error}. Use --start-over for the next job")


def _fail(message: str) -> NoReturn:
    print(f"python -m starling: {message}", file=sys.stderr)
    sys.exit(2)
