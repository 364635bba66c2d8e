"""A watchdog script that cleans up even after its parent is killed: `_watchdog.py`.

Each line of its input is a JSON list: `["file", PATH]` for a file to delete, and `["job", NAME, COMMAND]` with the
command that cancels a job, or `null` once it is cancelled. When its input ends, or at an empty line, it deletes the
files and cancels the jobs that are left. It imports only the standard library.
"""

import contextlib
import json
import os
import subprocess
import sys

_TIMEOUT_SECONDS = 60


def main() -> None:
    files: list[str] = []
    commands: dict[str, list[str]] = {}
    # A parent that is killed may leave half a line.
    while (line := sys.stdin.readline()).strip() and line.endswith("\n"):
        match json.loads(line):
            case ["file", path]:
                files.append(path)
            case ["job", name, None]:
                commands.pop(name, None)
            case ["job", name, command]:
                commands[name] = command
    for path in files:
        with contextlib.suppress(OSError):
            os.remove(path)
    for command in commands.values():
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            subprocess.run(command, stdin=subprocess.DEVNULL, timeout=_TIMEOUT_SECONDS)


if __name__ == "__main__":
    main()
