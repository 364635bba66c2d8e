"""The process that computes one workload twice on a new cluster, in the folder that `count_guard.py` has prepared.

Its argument is the workload's name, or `data` to prepare the files. It writes its counts to `result.json`.
"""

from __future__ import annotations

import compileall
import json
import os
import sys
import time
import warnings
from pathlib import Path

from count_probes import counting

# The scale factor of TPC-H. Tables have as many files, and so as many partitions, as in the benchmarks.
DATA_SIZE = 0.01
# Each workload of `bench python` with its size.
WORKLOADS = {
    "futures-noops": 0.1,
    "arrays-anom-mean": 0.1,
    "frames-shuffle": 1.0,
    "everyday-compressed-export": DATA_SIZE,
    "everyday-cleaning": DATA_SIZE,
    "everyday-monthly": DATA_SIZE,
    "tpch-q01": DATA_SIZE,
    "tpch-q03": DATA_SIZE,
    "tpch-q09": DATA_SIZE,
    "tpch-q18": DATA_SIZE,
}
# The default of `starling.native-min-size`. It shrinks with the data, since 0 would turn the cost model off.
NATIVE_BYTES_MIN = 8 * 2**20
# The client caches the footers of Parquet files only when they are 3 seconds old.
DATA_AGE_S = 5


def count_workload(name: str, data: Path, reached: set[str]) -> dict[str, int]:
    import dask

    # isort: split
    from harness.client import find_workload
    from workloads import GROUPS, Context

    (workload,) = (find_workload(it, each) for it in GROUPS for each in it.functions if it.name_case(each) == name)
    dask.config.set({"starling.native-min-size": round(NATIVE_BYTES_MIN * DATA_SIZE)})
    if name == "frames-shuffle":
        shrink_timeseries()
    if WORKLOADS[name] == DATA_SIZE:
        time.sleep(max(0, data.stat().st_mtime + DATA_AGE_S - time.time()))

    with counting(reached) as start:
        import starling

        cluster = starling.LocalCluster(
            n_workers=1, threads_per_worker=1, memory_limit="2 GB", host="127.0.0.1", dashboard_address=None
        )
        client = starling.Client(cluster)
    # The calls of the start depend on the machine.
    result = {"start.imports": start["imports"]}
    # A query that falls back to tasks must not count as a run of the engine. Earlier packages lack this class.
    if hasattr(starling.errors, "NativeWarning"):
        warnings.simplefilter("error", starling.errors.NativeWarning)
    with cluster, client:
        context = Context(client, starling.as_completed, [], WORKLOADS[name], data, data.with_name("output"))
        for phase in ("first", "second"):
            # After this round trip the worker is ready, and the reader thread holds no task that could be reused.
            client.submit(abs, 0, pure=False).result()
            with counting(reached) as counts:
                workload(context)
            result |= {f"{phase}.{metric}": count for metric, count in counts.items()}
    return result


def shrink_timeseries() -> None:
    """Makes generated partitions tiny. A smaller size would reduce their number, and so change a shuffle's plan."""
    import dask.datasets

    timeseries = dask.datasets.timeseries
    dask.datasets.timeseries = lambda **options: timeseries(**options | {"freq": "10min"})


def compile_sources() -> None:
    """Ensures that every import finds a .pyc file that was compiled under another path. Otherwise it varies which
    strings a function shares with its module, and with that the size of its pickle."""
    for folder in ("python/starling", "bench/src/python/workloads"):
        if not compileall.compile_dir(Path(folder).resolve(), quiet=1):
            sys.exit(f"error: cannot compile {folder}")


def main(name: str) -> None:
    # Plans depend on the number of cores. The cluster inherits this.
    os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
    data = Path.cwd() / "data"
    if name == "data":
        from workloads.data import make_data

        make_data(data, DATA_SIZE)
        compile_sources()
    else:
        reached: set[str] = set()
        counts = count_workload(name, data, reached)
        Path("result.json").write_text(json.dumps({"counts": counts, "reached": sorted(reached)}))


if __name__ == "__main__":
    main(sys.argv[1])
