"""The tasks that `profile.test.js` profiles. Arguments: a node's address, a folder, and the name of the task to run.

The task writes the file `started` into the folder, and runs until the file `end` is there. The program then saves
`report.html`, and prints the task's result as JSON.
"""

import ctypes
import json
import os
import random
import sys
import time
from pathlib import Path

import starling


def sort_numbers(numbers: list[float]) -> None:
    sorted(numbers)


def count_until(deadline: float) -> None:
    while time.time() < deadline:
        for _ in range(1000):
            pass


def alternate(folder: Path) -> float:
    """Sorts for about 70% of the time, and returns the exact share."""
    numbers = [random.random() for _ in range(400_000)]
    (folder / "started").touch()
    began, sorting_seconds = time.time(), 0.0
    while not (folder / "end").exists():
        before = time.time()
        sort_numbers(numbers)
        after = time.time()
        count_until(after + (after - before) * 3 / 7)
        sorting_seconds += after - before
    return sorting_seconds / (time.time() - began)


def hold_gil(folder: Path) -> None:
    """Holds the GIL until the test stops the cluster: `PyDLL` keeps it, and the pipe never gets a writer."""
    os.mkfifo(folder / "pipe")
    (folder / "started").touch()
    ctypes.PyDLL(None).open(bytes(folder / "pipe"), os.O_RDONLY)


if __name__ == "__main__":
    address, folder, task = sys.argv[1], Path(sys.argv[2]), globals()[sys.argv[3]]
    with starling.Client(address) as client, starling.performance_report(folder / "report.html"):
        print(json.dumps(client.submit(task, folder).result()))
