"""Times jobs on a slow object store on loopback: Starling with 2 workers of 1 thread, Dask with 2 workers of 4 threads,
and Dask's threaded scheduler with 8. Opening the data is timed separately, and the answers must agree."""

import argparse
import contextlib
import importlib
import json
import math
import os
import platform
import statistics
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import psutil

sys.path.append(str(Path(__file__).resolve().parents[2] / "python/tests/blocks"))
from slow_store import CREDENTIAL, SlowStore

SYSTEMS = ("starling", "dask", "threads")

Answer = TypeVar("Answer")
Results = dict[str, dict[str, float]]
"""The seconds and the answer of each job."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", help="functions of store_jobs.py; by default all")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--latency-ms", type=float, default=60)
    parser.add_argument("--connection-mb", type=float, default=50, help="MB a second for each connection")
    parser.add_argument("--child", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    warnings.simplefilter("ignore")
    if options.child:
        system, url, folder = options.child
        run_jobs(system, url, folder, options.jobs)
        return
    from store_data import write_bucket

    print(f"{platform.platform()}, {os.cpu_count()} cores, {options.latency_ms:g} ms, {options.connection_mb:g} MB/s")
    with tempfile.TemporaryDirectory() as folder:
        write_bucket(Path(folder, "data"))
        with SlowStore(Path(folder), options.latency_ms / 1000, options.connection_mb * 1e6).serving() as store:
            results = {system: run_system(system, store, options.jobs) for system in options.systems}
    compare(results)


def run_system(system: str, store: SlowStore, jobs: list[str]) -> Results:
    """In a process of its own, which has no way to a real store."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    environment.update(
        AWS_ACCESS_KEY_ID=CREDENTIAL,
        AWS_SECRET_ACCESS_KEY=CREDENTIAL,
        AWS_EC2_METADATA_DISABLED="true",
        AWS_ENDPOINT_URL=store.url,
        AWS_S3_ENDPOINT=store.url.removeprefix("http://"),
        AWS_REGION="us-east-1",
        AWS_HTTPS="NO",
        AWS_VIRTUAL_HOSTING="FALSE",
        GDAL_DISABLE_READDIR_ON_OPEN="EMPTY_DIR",
    )
    print(f"\n{system:14} seconds    CPU  opening  cluster MB", flush=True)
    command = [sys.executable, __file__, *jobs, "--child", system, store.url, store.folder]
    subprocess.run(command, env=environment, check=True)
    return dict(json.loads((store.folder / "results.json").read_text()))


def run_jobs(system: str, url: str, folder: str, names: list[str]) -> None:
    import numpy as np

    from store_jobs import JOBS, Bucket

    if unknown := set(names) - set(JOBS):
        sys.exit(f"there is no job {min(unknown)}: choose from {', '.join(JOBS)}")
    bucket = Bucket(url, Path(folder, "data"), is_warm_up=False)
    results = {}
    with start(system):
        for name in names or JOBS:
            JOBS[name](bucket._replace(is_warm_up=True))()
            compute, opening_seconds, _ = measure(JOBS[name], bucket)
            answer, seconds, cpu_seconds = measure(compute)
            print(f"{name:14}{seconds:8.2f}{cpu_seconds:7.2f}{opening_seconds:9.2f}{cluster_mb():12.0f}", flush=True)
            results[name] = {"seconds": seconds, "answer": np.asarray(answer).sum(dtype=float)}
    Path(folder, "results.json").write_text(json.dumps(results))


def start(system: str) -> Any:
    if system == "threads":
        return importlib.import_module("dask").config.set(scheduler="threads", num_workers=8)
    package, threads = ("distributed", 4) if system == "dask" else ("starling", 1)
    return importlib.import_module(package).Client(n_workers=2, threads_per_worker=threads, dashboard_address=None)


def measure(function: Callable[..., Answer], *args: object) -> tuple[Answer, float, float]:
    cpu_before = total_cpu_seconds()
    started_at = time.perf_counter()
    result = function(*args)
    return result, time.perf_counter() - started_at, total_cpu_seconds() - cpu_before


def total_cpu_seconds() -> float:
    return time.process_time() + sum_over_cluster(lambda process: sum(process.cpu_times()[:4]))


def cluster_mb() -> float:
    return sum_over_cluster(lambda process: process.memory_full_info().pss) / 1e6


def sum_over_cluster(figure: Callable[[psutil.Process], float]) -> float:
    total = 0.0
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += figure(process)
    return total


def compare(results: dict[str, Results]) -> None:
    (first, ours), *others = results.items()
    for system, theirs in others:
        for name in ours:
            if not math.isclose(ours[name]["answer"], theirs[name]["answer"], rel_tol=1e-5):
                sys.exit(f"{first} and {system} disagree on {name}")
        ratios = [theirs[name]["seconds"] / ours[name]["seconds"] for name in ours]
        print(f"{system} / {first}: geometric mean {statistics.geometric_mean(ratios):.2f}, least {min(ratios):.2f}")


if __name__ == "__main__":
    main()
