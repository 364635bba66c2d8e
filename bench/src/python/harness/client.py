"""The process that starts one system's local cluster, and runs workloads as its client.

Its argument is the file descriptor of a connection to a `Session`. It receives a `Setup`, and replies with None when
the cluster is ready. For each run it receives a function name and replies with the seconds, then receives None and
replies with the answer. It exits after replying to an exception with a `RunFailed`, or when the connection closes.
"""

from __future__ import annotations

import gc
import importlib
import itertools
import os
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from workloads import SAMPLE_SIZE, Context, Group


class RunFailed(Exception):
    """A cluster did not start, or a workload gave no answer."""


@dataclass(frozen=True)
class Setup:
    """A cluster, and the workloads that it is for."""

    # The package with `LocalCluster`, or `dask` for its threaded scheduler.
    package: str
    # The value of Dask's setting `starling.native`.
    native: str
    has_journal: bool
    workers: int
    threads: int
    memory_limit: int
    group: Group
    size: float
    data: Path


def main() -> None:
    connection = Connection(int(sys.argv[1]))
    os.set_inheritable(connection.fileno(), False)
    with ExitStack() as cleanup:
        try:
            serve(connection, cleanup)
        except Exception as error:
            # The session sends nothing while it awaits a reply, so a readable connection means that it has closed.
            if not connection.poll():
                connection.send(RunFailed(f"{type(error).__name__}: {error}"[:300]))


def serve(connection: Connection, cleanup: ExitStack) -> None:
    setup: Setup = connection.recv()
    context = start_cluster(setup, cleanup)
    warm_up(setup.group, context)
    connection.send(None)
    while True:
        workload = find_workload(setup.group, connection.recv())
        started = time.perf_counter()
        answer = workload(context)
        connection.send(time.perf_counter() - started)
        connection.recv()
        answer = answer() if callable(answer) else answer
        shutil.rmtree(context.output, ignore_errors=True)
        gc.collect()
        connection.send(answer)
        del answer


def warm_up(group: Group, context: Context) -> None:
    if not group.has_archive:
        import_workloads("frames" if group.has_frames else group.module).warm_up(context)
        return
    sample = replace(context, size=SAMPLE_SIZE, data=context.data / "sample")
    for function in group.functions:
        find_workload(group, function)(replace(sample, output=Path.cwd() / function))


def start_cluster(setup: Setup, cleanup: ExitStack) -> Context:
    import dask

    output = Path.cwd() / "output"
    if setup.package == "dask":
        dask.config.set(scheduler="threads", num_workers=setup.workers * setup.threads)
        return Context(None, iter, [os.getpid()], setup.size, setup.data, output)
    dask.config.set({"starling.native": setup.native})
    package = importlib.import_module(setup.package)
    cluster = package.LocalCluster(
        n_workers=setup.workers,
        threads_per_worker=setup.threads,
        memory_limit=setup.memory_limit,
        processes=True,
        dashboard_address="127.0.0.1:0",
        host="127.0.0.1",
        scheduler_kwargs={"dashboard": False},
    )
    cleanup.callback(cluster.close)
    journal = {"resume": "journal"} if setup.has_journal else {}
    client = package.Client(cluster, **journal)
    cleanup.callback(client.close)
    pids = import_everywhere(client, setup)
    return Context(client, package.as_completed, pids, setup.size, setup.data, output)


def import_everywhere(client: Any, setup: Setup) -> list[int]:
    """Imports the group's libraries here and in each task process, and returns the pids of the task processes."""
    threads = setup.workers * setup.threads
    processes = threads if setup.package == "starling" else setup.workers
    pids: set[int] = set()
    numbers = itertools.count()
    while len(pids) < processes:
        futures = client.map(partial(import_in_task, setup.group.module), list(itertools.islice(numbers, 2 * threads)))
        import_workloads(setup.group.module)
        pids.update(client.gather(futures))
    return sorted(pids)


def import_in_task(module: str, _distinct: int) -> int:
    import_workloads(module)
    # Keep this process busy, so that the other tasks run in other processes.
    time.sleep(0.05)
    return os.getpid()


def import_workloads(module: str) -> Any:
    return importlib.import_module(f"workloads.{module}")


def find_workload(group: Group, function: str) -> Callable[[Context], Any]:
    if group.module == "tpch":
        return partial(import_workloads("frames").run_query, function)
    workload: Callable[[Context], Any] = getattr(import_workloads(group.module), function)
    return workload
