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
from waiting import TIMEOUT_SECONDS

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

    def inject(self, count: int, has_failed: threading.Event) -> None:
        weights = {self.kill_process: 3, self.stop_process: 2, self.replace_worker: 2, self.stop_node: 2}
        weights[self.restart_scheduler] = 1
        for _ in range(count):
            if not has_failed.wait(self.random.uniform(0.2, 1.0)):
                self.random.choices(list(weights), list(weights.values()))[0]()

    def restart_scheduler(self) -> None:
        self.nodes.kill("scheduler")
        # One task may be hit by many of these faults.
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
        # The longest pause makes the other nodes declare this one dead.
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
    """Computations that each return `TOTAL` plus their argument. Some use data that the cluster has held since this
    call."""
    frame = dd.from_pandas(pd.DataFrame({"key": NUMBERS % 7, "value": NUMBERS}), 4)
    persisted, scattered = client.persist(frame + 0), client.scatter(NUMBERS)
    client.publish_dataset(numbers=client.persist(da.arange(len(NUMBERS), chunks=20_000)))
    rows = da.from_array(NUMBERS.reshape(60, 1000), (20, 1000))
    return {
        "array": lambda attempt_offset: client.compute(
            (rows + attempt_offset).rechunk((60, 250)).sum() - attempt_offset * (len(NUMBERS) - 1)
        ),
        "frame": lambda attempt_offset: client.compute(
            frame.assign(at=attempt_offset).shuffle("key").groupby("key").value.sum().sum() + attempt_offset
        ),
        "persisted": lambda attempt_offset: client.compute(persisted.value.sum() + attempt_offset),
        "scattered": lambda attempt_offset: client.submit(np.sum, scattered, initial=attempt_offset),
        "scattered anew": lambda attempt_offset: client.submit(
            np.sum, client.scatter(np.append(NUMBERS, attempt_offset))
        ),
        "published": lambda attempt_offset: client.compute(client.get_dataset("numbers").sum() + attempt_offset),
    }


def result_errors(
    submitters: dict[str, Callable[[int], Future]], faults_are_over: Callable[[], bool]
) -> Iterator[tuple[str, int]]:
    """Resubmits each computation as it completes, and yields its name and its deviation from the expected result. All
    graphs are built on this thread, since Dask DataFrames can deadlock on several."""
    running = {start(0): (name, 0) for name, start in submitters.items()}
    while True:
        faults_were_over = faults_are_over()
        try:
            done = starling.wait(list(running), TIMEOUT_SECONDS, "FIRST_COMPLETED").done
        except TimeoutError:
            # On a busy machine, the faults may end each process before it has imported its modules.
            if faults_were_over:
                raise
            continue
        for future in done:
            name, attempt_offset = running.pop(future)
            yield name, future.result(TIMEOUT_SECONDS) - TOTAL - attempt_offset
            running[submitters[name](attempt_offset + 1)] = (name, attempt_offset + 1)


@pytest.mark.full_program
def test_results_are_correct_after_a_hundred_faults(nodes: Nodes) -> None:
    faults = Faults(nodes, int(os.environ.get("STARLING_FAULT_SEED", "1")))
    has_failed, results_after_faults = threading.Event(), Counter[str]()
    with nodes.client() as client, ThreadPoolExecutor(1) as executor:
        submitters = programs(client)
        injection = executor.submit(faults.inject, FAULTS, has_failed)
        try:
            for name, error in result_errors(submitters, injection.done):
                assert error == 0, f"the program {name!r} is wrong"
                # The second result of a computation was submitted after the last fault.
                results_after_faults[name] += injection.done()
                if all(results_after_faults[name] >= 2 for name in submitters):
                    break
        finally:
            has_failed.set()
        injection.result()
