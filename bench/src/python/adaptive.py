"""Benchmarks adaptive scaling with sleeping tasks on a local cluster, with Starling's or Dask's default settings.

Prints a JSON line for each load. Worker-seconds are counted from a worker's start to its exit, until the cluster is
empty again. A reversal is a change from scaling up to scaling down, or back.
"""

from __future__ import annotations

import argparse
import importlib
import itertools
import json
import random
import tempfile
import threading
import time
from pathlib import Path
from typing import Any

MAXIMUM = 8
SAMPLE_SECONDS = 0.1
DRAIN_SECONDS_MAX = 60


def work(number: int, seconds: float, log: Path) -> bytes:
    with log.open("a") as file:
        print(number, file=file)
    time.sleep(seconds)
    return bytes([number % 256]) * 100_000


def bursty(client: Any, log: Path) -> list[Any]:
    """Three bursts of 64 s of work, 12 s apart. All results are needed at the end."""
    futures: list[Any] = []
    for pause, count, seconds in ((0, 64, 1.0), (12, 8, 8.0), (12, 256, 0.25)):
        time.sleep(pause)
        futures += client.map(work, range(len(futures), len(futures) + count), seconds=seconds, log=log)
        while not all(future.done() for future in futures):
            time.sleep(SAMPLE_SECONDS)
    return futures


def steady(client: Any, log: Path) -> list[Any]:
    """Tasks of 1 s with random arrival times, three a second on average."""
    futures, rng, due = [], random.Random(0), time.monotonic()
    for number in range(270):
        due += rng.expovariate(3)
        time.sleep(max(0, due - time.monotonic()))
        futures.append(client.submit(work, number, 1.0, log))
    return futures


def measure(system: Any, load: Any, log: Path) -> dict[str, Any]:
    samples: list[tuple[float, int]] = []
    stop_sampling = threading.Event()

    def sample() -> None:
        while not stop_sampling.wait(SAMPLE_SECONDS):
            samples.append((time.monotonic(), len(client.nthreads())))

    cluster = system.LocalCluster(n_workers=0, threads_per_worker=1, dashboard_address=None, silence_logs=50)
    with cluster, system.Client(cluster) as client:
        cluster.adapt(minimum=0, maximum=MAXIMUM)
        sampler, started = threading.Thread(target=sample, daemon=True), time.monotonic()
        sampler.start()
        results = client.gather(load(client, log))
        finished = time.monotonic()
        while samples[-1][1] and time.monotonic() < finished + DRAIN_SECONDS_MAX:
            time.sleep(SAMPLE_SECONDS)
        stop_sampling.set()
        sampler.join()
    steps = [(end - begin, size, after - size) for (begin, size), (end, after) in itertools.pairwise(samples)]
    return {
        "seconds": round(finished - started, 1),
        "worker_seconds": round(sum(seconds * size for seconds, size, _ in steps)),
        "workers_started": sum(max(change, 0) for _, _, change in steps),
        "reversals": len(list(itertools.groupby(change > 0 for _, _, change in steps if change))) - 1,
        "repeated_tasks": len(log.read_text().split()) - len(results),
        "ok": all(result[0] == number % 256 for number, result in enumerate(results)),
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=["starling", "dask"])
    name = parser.parse_args().system
    module = importlib.import_module("distributed" if name == "dask" else name)
    for workload in (bursty, steady):
        with tempfile.TemporaryDirectory() as folder:
            metrics = measure(module, workload, Path(folder, "runs"))
        print(json.dumps({"bench": "adaptive", "case": workload.__name__, "system": name, **metrics}), flush=True)
