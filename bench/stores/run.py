"""Times jobs on a slow object store on loopback: Starling with 2 workers of 1 thread, Dask with 2 workers of 4 threads,
and Dask's threaded scheduler with 8. Opening the data is timed separately, and the answers must agree.

As with `compare.py`, each result is a JSON line on standard output, and a readable line on standard error.
"""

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
DASK_THREADS = 4
"""For each worker. Dask's tasks keep their threads while they wait for the store."""

Answer = TypeVar("Answer")
Results = dict[str, dict[str, float]]
"""The seconds, CPU seconds and answer of each job."""


def main() -> None:
    options = parse_options()
    warnings.simplefilter("ignore")
    if options.child:
        run_jobs(options)
        return
    if not select_jobs(options):
        print("no job on the object store is selected: bench/README.md lists their names", file=sys.stderr)
        return
    from store_data import write_bucket

    log(f"{platform.platform()}, {os.cpu_count()} cores, {options.latency_ms:g} ms, {options.connection_mb:g} MB/s")
    with tempfile.TemporaryDirectory() as folder:
        write_bucket(Path(folder, "data"))
        with SlowStore(Path(folder), options.latency_ms / 1000, options.connection_mb * 1e6).serving() as store:
            results = {system: run_system(system, store, options.baseline) for system in options.systems}
    if not compare(results):
        sys.exit(1)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("jobs", nargs="*", help="functions of store_jobs.py; by default all")
    add("--only", type=split_commas, default=[""], help="only the jobs whose case contains one of these")
    add("--systems", nargs="+", type=split_commas, default=[SYSTEMS], help=f"some of {','.join(SYSTEMS)}")
    add("--baseline", nargs=2, metavar=("PYTHONPATH", "PROGRAM"), help="also measure this other version of Starling")
    add("--latency-ms", type=float, default=60)
    add("--connection-mb", type=float, default=50, help="MB a second for each connection")
    add("--workers", type=int, default=2, help="the number of workers (2)")
    add("--memory-limit", type=int, help="the bytes of each worker; by default its share of the machine")
    add("--child", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.systems = [system for systems in options.systems for system in systems]
    if unknown := set(options.systems) - set(SYSTEMS):
        parser.error(f"{min(unknown)!r} is not a system: use {', '.join(SYSTEMS)}")
    if options.baseline:
        options.systems.append("baseline")
    return options


def split_commas(text: str) -> list[str]:
    return text.split(",")


def name_case(job: str) -> str:
    return f"store-{job.replace('_', '-')}"


def select_jobs(options: argparse.Namespace) -> list[str]:
    from store_jobs import JOBS

    if unknown := set(options.jobs) - set(JOBS):
        sys.exit(f"there is no job {min(unknown)}: choose from {', '.join(JOBS)}")
    return [job for job in options.jobs or JOBS if any(text in name_case(job) for text in options.only)]


def log(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def run_system(system: str, store: SlowStore, baseline: list[str] | None) -> Results:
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
    if system == "baseline" and baseline:
        environment.update(PYTHONPATH=baseline[0], STARLING_PROGRAM=baseline[1])
    log(f"\n{system:14} seconds    CPU  opening  cluster MB")
    command = [sys.executable, *sys.argv, "--child", system, store.url, str(store.folder)]
    subprocess.run(command, env=environment, stdout=sys.stderr, check=True)
    return dict(json.loads((store.folder / "results.json").read_text()))


def run_jobs(options: argparse.Namespace) -> None:
    import numpy as np

    from store_jobs import JOBS, Bucket

    system, url, folder = options.child
    bucket = Bucket(url, Path(folder, "data"), is_warm_up=False)
    results = {}
    with start(system, options):
        for name in select_jobs(options):
            JOBS[name](bucket._replace(is_warm_up=True))()
            compute, opening_seconds, _ = measure(JOBS[name], bucket)
            answer, seconds, cpu_seconds = measure(compute)
            log(f"{name:14}{seconds:8.2f}{cpu_seconds:7.2f}{opening_seconds:9.2f}{cluster_mb():12.0f}")
            results[name] = {"seconds": seconds, "cpu_s": cpu_seconds, "answer": np.asarray(answer).sum(dtype=float)}
    Path(folder, "results.json").write_text(json.dumps(results))


def start(system: str, options: argparse.Namespace) -> Any:
    if system == "threads":
        threads = options.workers * DASK_THREADS
        return importlib.import_module("dask").config.set(scheduler="threads", num_workers=threads)
    package, threads = ("distributed", DASK_THREADS) if system == "dask" else ("starling", 1)
    return importlib.import_module(package).Client(
        n_workers=options.workers,
        threads_per_worker=threads,
        memory_limit=options.memory_limit or "auto",
        dashboard_address=None,
    )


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


def compare(results: dict[str, Results]) -> bool:
    """Prints the results, and their ratios to those of the first system. Returns true if all answers agree."""
    first, reference = next(iter(results.items()))
    agree = True
    for system, jobs in results.items():
        for name, job in jobs.items():
            wrong = not math.isclose(reference[name]["answer"], job["answer"], rel_tol=1e-5)
            if wrong:
                agree = False
                log(f"{first} and {system} disagree on {name}")
            line = {"case": name_case(name), "system": system, "seconds": [job["seconds"]], "wrong": wrong}
            note = f"the answer DIFFERS from that of {first}" if wrong else ""
            print(json.dumps(line | {"usage": {"cpu_s": job["cpu_s"]}, "note": note}), flush=True)
        if system != first:
            ratios = [jobs[name]["seconds"] / reference[name]["seconds"] for name in jobs]
            log(f"{system} / {first}: geometric mean {statistics.geometric_mean(ratios):.2f}, least {min(ratios):.2f}")
    return agree


if __name__ == "__main__":
    main()
