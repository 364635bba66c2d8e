"""Kills every process of a resumable job at random points, three times in a row, and then lets it finish.

    python tests/resume/resume_kills.py [--seeds N] [--first-seed N] [--journal URL] [JOB ...]

Each run has another number of workers and another hash seed. The result must equal that of an unbroken run, and only
the work that was in progress at a kill may be repeated. The jobs are in `resume_jobs.py`.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import select
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import resume_jobs

KILLS = 3
KILL_WAIT_SECONDS = 10
TIMEOUT_SECONDS = 120


def descendants(pid: int) -> list[int]:
    """The process, and all that it has started. Worker processes have sessions of their own."""
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):
            children.setdefault(int((entry / "stat").read_text().rpartition(") ")[2].split()[1]), []).append(
                int(entry.name)
            )
    found = [pid]
    for parent in found:
        found += children.get(parent, [])
    return found


def terminate_all(process: subprocess.Popen[bytes]) -> None:
    """Like Slurm at a time limit: SIGTERM for each process, and SIGKILL for those that linger."""
    handles = []
    for pid in descendants(process.pid):
        with contextlib.suppress(ProcessLookupError):
            handles.append(os.pidfd_open(pid))
    for number in (signal.SIGTERM, signal.SIGKILL):
        for handle in handles:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(handle, number)
        deadline = time.monotonic() + KILL_WAIT_SECONDS
        for handle in handles:
            select.select([handle], [], [], max(0, deadline - time.monotonic()))
    for handle in handles:
        os.close(handle)
    process.wait()


def kill_all(process: subprocess.Popen[bytes]) -> None:
    """Stops all processes first, so that none can react to the death of another."""
    stopped: list[int] = []
    while new := [pid for pid in descendants(process.pid) if pid not in stopped]:
        stopped += new
        for pid in new:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
    for pid in stopped:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    process.wait()


def units_done(folder: Path) -> int:
    log = folder / resume_jobs.LOG
    return log.read_bytes().count(b"\n") if log.exists() else 0


def run(job: str, folder: Path, journal: str | None, workers: int, hash_seed: int, kill_at: int | None = None) -> bool:
    """Runs the job in `folder`, and kills it once its log has `kill_at` units. True if it has finished instead."""
    options = ["--resume", journal] if journal else []
    command = [sys.executable, "-m", "starling", *options, resume_jobs.__file__, job, str(workers)]
    environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": str(Path(__file__).parents[2])}
    with (folder / "output.txt").open("ab") as output:
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=output)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    try:
        while process.poll() is None and (kill_at is None or units_done(folder) < kill_at):
            assert time.monotonic() < deadline, f"the job hangs:\n{(folder / 'output.txt').read_text()}"
            time.sleep(0.005)
    finally:
        if process.poll() is None:
            kill_all(process)
    assert process.returncode in (0, -signal.SIGKILL), (folder / "output.txt").read_text()
    return process.returncode == 0


def run_unbroken(job: str, folder: Path) -> tuple[str, int]:
    """The result, and the number of units of work."""
    folder.mkdir()
    run(job, folder, None, 2, 0)
    return (folder / resume_jobs.RESULT).read_text(), units_done(folder)


def check(job: str, seed: int, folder: Path, expected: tuple[str, int], store: str | None = None) -> int:
    """Raises `AssertionError` unless the job resumes correctly. Returns the number of repeated units."""
    generator, (result, unit_count) = random.Random(f"{job} {seed}"), expected
    folder.mkdir()
    journal = f"{store}/{job}-{seed}" if store else str(folder / "journal")
    allowed = 0
    for kill_at in [*sorted(generator.sample(range(1, unit_count), KILLS)), None]:
        workers = generator.randint(1, 3)
        if run(job, folder, journal, workers, generator.randrange(1, 2**32), kill_at):
            break
        allowed += workers * resume_jobs.JOBS[job].units_per_task
    output, repeated = (folder / "output.txt").read_text(), units_done(folder) - unit_count
    assert (folder / resume_jobs.RESULT).read_text() == result, f"the result differs:\n{output}"
    # An object store gets the records only every few seconds.
    assert 0 <= repeated <= (KILLS * unit_count if store else allowed), f"{repeated} units were repeated:\n{output}"
    assert store or not os.listdir(journal), "the journal was not emptied"
    return repeated


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"of {', '.join(resume_jobs.JOBS)}; by default all")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--journal", metavar="URL", help="a prefix in an object store")
    arguments, failures = parser.parse_args(), 0
    for job in arguments.jobs or resume_jobs.JOBS:
        with tempfile.TemporaryDirectory() as temporary:
            expected = run_unbroken(job, Path(temporary, "unbroken"))
            for seed in range(arguments.first_seed, arguments.first_seed + arguments.seeds):
                try:
                    repeated = check(job, seed, Path(temporary, str(seed)), expected, arguments.journal)
                    print(f"{job}, seed {seed}: equal, and {repeated} of {expected[1]} units repeated", flush=True)
                except AssertionError as error:
                    failures += 1
                    print(f"{job}, seed {seed}: FAILED: {error}", flush=True)
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
