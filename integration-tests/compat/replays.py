"""Digests the scheduler's decisions in the replay of a recording: `replays.py FILE...`, with `STARLING_PROGRAM`.

A recording has only the scheduler's inputs, and a replay decides again. So a changed rule of scheduling could tell a
different story of an old run. Only numbers and states enter the digest, so the other words of `node replay` may change.
"""

import hashlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from sandbox import NODE, TIMEOUT_SECONDS

JOB = re.compile(r"^  job (\d+): .*, (\d+) tasks?$", re.MULTILINE)
EVENT_TIME = re.compile(r" *(\d+\.\d{6}) s ")
TRANSITION = re.compile(r" *-> ([\w-]+)(?: on .*\(worker (\d+)\), attempt (\d+))?")


def replay(recording: Path, *task: str) -> str:
    command: list[str | Path] = [NODE, "replay", recording, *task]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_SECONDS).stdout


def list_decisions(recording: Path) -> Iterator[str]:
    """Yields each change of a task's state with its time, and for an assignment the worker and the attempt."""
    for job, task_count in JOB.findall(replay(recording)):
        for index in range(int(task_count)):
            time = None
            for line in replay(recording, f"{job}.{index}").splitlines():
                if event := EVENT_TIME.match(line):
                    time = event[1]
                elif transition := TRANSITION.match(line):
                    state, worker, attempt = transition.groups()
                    yield f"{job}.{index} {time} {state} {worker} {attempt}"


def digest_decisions(recording: Path) -> tuple[int, str]:
    """Returns the number of decisions, and their hash."""
    decisions = list(list_decisions(recording))
    return len(decisions), hashlib.sha256("\n".join(decisions).encode()).hexdigest()[:16]


if __name__ == "__main__":
    for file in sys.argv[1:]:
        print(file, *digest_decisions(Path(file)))
