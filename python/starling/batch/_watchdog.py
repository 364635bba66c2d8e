"""A watchdog script that cleans up even after its parent is killed: `_watchdog.py SECRET_FILE CANCEL_COMMAND...`.

It reads lines of `+ID` for submitted jobs and `-ID` for cancelled ones. When its input ends, or at an empty line, it
cancels the jobs that are left and deletes the secret. It imports only the standard library.
"""

import contextlib
import os
import subprocess
import sys

_TIMEOUT_SECONDS = 60


def main(secret_file: str, *cancel_command: str) -> None:
    jobs = set()
    while line := sys.stdin.readline().strip():
        if line.startswith("+"):
            jobs.add(line[1:])
        else:
            jobs.discard(line[1:])
    with contextlib.suppress(OSError):
        os.remove(secret_file)
    for job in jobs:
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            subprocess.run([*cancel_command, job], stdin=subprocess.DEVNULL, timeout=_TIMEOUT_SECONDS)


if __name__ == "__main__":
    main(*sys.argv[1:])
