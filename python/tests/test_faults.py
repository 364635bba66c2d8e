"""Chaos test: nodes and processes are killed and paused at random during computations, which must all finish with the
right result.

`STARLING_FAULT_SEED` chooses other faults.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from nodes import Nodes
from waiting import PATIENCE

import starling
from starling import Client, Future

FAULTS = 100
WORKERS = 3
NUMBERS = np.arange(60_000)
TOTAL = int(NUMBERS.sum())


def children_of(process: int) -> list[int]:
    stats = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            stats.append((int(path.parent.name), path.read_text().rpartition(") ")[2].split()))
    return [child for child, (state, parent, *_) in stats if int(parent) == process and state != "Z"]


def send(process: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(process, number)


class Faults:
    """Injects faults into a cluster. Each fault is over when its method returns."""

    def __init__(self, nodes: Nodes, seed: int) -> None:
        self.nodes, self.random = nodes, random.Random(seed)
        self.names = (f"worker-{number}" for number in itertools.count())
        self.restart_scheduler()
        for name in itertools.islice(self.names, WORKERS):
            nodes.start_worker(name)

    def cause(self, count: int, has_failed: threading.Event) -> None:
        weights = {self.kill_process: 3, self.stop_process: 2, self.replace_worker: 2, self.stop_node: 2}
        weights[self.restart_scheduler] = 1
        for _ in range(count):
            if not has_failed.wait(self.random.uniform(0.2, 1.0)):
                self.random.choices(list(weights), list(weights.values()))[0]()

    def restart_scheduler(self) -> None:
        self.nodes.kill("scheduler")
        # One task may meet many of these faults.
        self.nodes.start_scheduler("--allowed-failures", str(FAULTS))

    def replace_worker(self) -> None:
        self.nodes.kill(self.worker())
        self.nodes.start_worker(next(self.names))

    def kill_process(self) -> None:
        for process in self.processes():
            send(process, signal.SIGKILL)

    def stop_process(self) -> None:
        self.stop(self.processes(), 0.3)

    def stop_node(self) -> None:
        # The others give up on a node in the longer time.
        seconds = self.random.choice([0.3, 0.3, 0.3, 5])
        self.stop([self.nodes.processes[self.random.choice(list(self.nodes.processes))].pid], seconds)

    def worker(self) -> str:
        return self.random.choice([name for name in self.nodes.processes if name != "scheduler"])

    def processes(self) -> list[int]:
        return children_of(self.nodes.processes[self.worker()].pid)

    def stop(self, processes: list[int], seconds: float) -> None:
        for process in processes:
            send(process, signal.SIGSTOP)
        time.sleep(seconds)
        for process in processes:
            send(process, signal.SIGCONT)


def programs(client: Client) -> dict[str, Callable[[int], Future]]:
    """Programs whose answer is `TOTAL` and their argument. Some use what the cluster has held since this call."""
    frame = dd.from_pandas(pd.DataFrame({"key": NUMBERS % 7, "value": NUMBERS}), 4)
    persisted, scattered = client.persist(frame + 0), client.scatter(NUMBERS)
    client.publish_dataset(numbers=client.persist(da.arange(len(NUMBERS), chunks=20_000)))
    rows = da.from_array(NUMBERS.reshape(60, 1000), (20, 1000))
    return {
        "array": lambda at: client.compute((rows + at).rechunk((60, 250)).sum() - at * (len(NUMBERS) - 1)),
        "frame": lambda at: client.compute(frame.assign(at=at).shuffle("key").groupby("key").value.sum().sum() + at),
        "persisted": lambda at: client.compute(persisted.value.sum() + at),
        "scattered": lambda at: client.submit(np.sum, scattered, initial=at),
        "scattered anew": lambda at: client.submit(np.sum, client.scatter(np.append(NUMBERS, at))),
        "published": lambda at: client.compute(client.get_dataset("numbers").sum() + at),
    }


def answers(started: dict[str, Callable[[int], Future]], is_calm: Callable[[], bool]) -> Iterator[tuple[str, int]]:
    """Keeps each program running, and gives the name and the error of each answer. All graphs are built on this thread,
    since Dask's frames can deadlock on several."""
    running = {start(0): (name, 0) for name, start in started.items()}
    while True:
        was_calm = is_calm()
        try:
            done = starling.wait(list(running), PATIENCE, "FIRST_COMPLETED").done
        except TimeoutError:
            # On a busy machine, the faults may end each process before it has imported its modules.
            if was_calm:
                raise
            continue
        for future in done:
            name, at = running.pop(future)
            yield name, future.result(PATIENCE) - TOTAL - at
            running[started[name](at + 1)] = (name, at + 1)


@pytest.mark.full_program
def test_results_are_correct_after_a_hundred_faults(nodes: Nodes) -> None:
    faults = Faults(nodes, int(os.environ.get("STARLING_FAULT_SEED", "1")))
    has_failed, later = threading.Event(), Counter[str]()
    with nodes.client() as client, ThreadPoolExecutor(1) as beside:
        started = programs(client)
        causing = beside.submit(faults.cause, FAULTS, has_failed)
        try:
            for name, error in answers(started, causing.done):
                assert error == 0, f"the program {name!r} is wrong"
                # The second answer of a program was begun after the last fault.
                later[name] += causing.done()
                if all(later[name] >= 2 for name in started):
                    break
        finally:
            has_failed.set()
        causing.result()
