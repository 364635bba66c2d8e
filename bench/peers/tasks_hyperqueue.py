"""The graphs of `bench tasks` on HyperQueue: its tasks are programs, so a no-op is the program `true`.

Tasks return no value, so the check is that all of them finished. The client library polls for job completion only
once a second, which would round the timings. So each graph ends with a task that creates a marker file, and timing
stops when that file exists.

Arguments: (none), the number of workers of one core each.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Any

import tqdm

import protocol

cluster: Any
client: Any
directory: tempfile.TemporaryDirectory[str]
Job: Any


def run(job: Any, sinks: Sequence[Any]) -> tuple[bool, float]:
    """Submits the job with a marker task after `sinks`. Returns whether all tasks finished, and the elapsed seconds."""
    marker = os.path.join(directory.name, "done")
    job.program(["touch", marker], deps=sinks, stdout=None, stderr=None)
    started = time.perf_counter()
    submitted = client.submit(job)
    deadline = started + 300
    while not os.path.exists(marker) and time.perf_counter() < deadline:
        time.sleep(0.001)
    seconds = time.perf_counter() - started
    finished = os.path.exists(marker) and client.wait_for_jobs([submitted])
    os.unlink(marker)
    client.forget(submitted)
    return finished, seconds


def add_noop(job: Any, deps: Sequence[Any] = ()) -> Any:
    return job.program(["true"], deps=deps, stdout=None, stderr=None)


def merge(n: int) -> tuple[bool, float]:
    job = Job()
    return run(job, [add_noop(job) for _ in range(n)])


def tree(n: int) -> tuple[bool, float]:
    job = Job()
    level = [add_noop(job) for _ in range(n)]
    while len(level) > 2:
        level = [add_noop(job, pair) for pair in zip(level[::2], level[1::2], strict=False)]
    return run(job, level)


def chain(n: int) -> tuple[bool, float]:
    job = Job()
    tail = add_noop(job)
    for _ in range(n - 1):
        tail = add_noop(job, [tail])
    return run(job, [tail])


def shuffle(n: int) -> tuple[bool, float]:
    job = Job()
    producers = [add_noop(job) for _ in range(n)]
    return run(job, [add_noop(job, producers) for _ in range(n)])


def setup() -> None:
    global cluster, client, directory, Job
    from hyperqueue import client as hq_client
    from hyperqueue.cluster import LocalCluster, WorkerConfig
    from hyperqueue.job import Job

    # The progress bar would be part of the measured time.
    hq_client.tqdm = lambda *args, **kwargs: tqdm.tqdm(*args, **{**kwargs, "disable": True})
    directory = tempfile.TemporaryDirectory(prefix="bench-hq-")
    cluster = LocalCluster(directory.name)
    for _ in range(int(sys.argv[2])):
        cluster.start_worker(WorkerConfig(cores=1))
    client = cluster.client()


def teardown() -> None:
    cluster.stop()
    directory.cleanup()


if __name__ == "__main__":
    protocol.serve(
        {
            "merge": lambda request: protocol.timed(request, merge),
            "tree": lambda request: protocol.timed(request, tree),
            "chain": lambda request: protocol.timed(request, chain),
            "shuffle": lambda request: protocol.timed(request, shuffle),
        },
        setup,
        teardown,
    )
