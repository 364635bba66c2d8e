"""dask-memusage: a scheduler plugin that has a client of its own."""

import csv
import time

import dask_memusage
from dask.distributed import Client, LocalCluster


def recorded_keys():
    with open("memory.csv") as file:
        return {row["task_key"] for row in csv.DictReader(file)}


if __name__ == "__main__":
    with LocalCluster(n_workers=2, threads_per_worker=1, dashboard_address=None) as cluster:
        dask_memusage.install(cluster.scheduler, "memory.csv")
        with Client(cluster) as client:
            futures = client.map(time.sleep, [0.1, 0.2, 0.3])
            client.gather(futures)
            deadline = time.monotonic() + 30
            while not recorded_keys() >= {future.key for future in futures}:
                assert time.monotonic() < deadline, recorded_keys()
                time.sleep(0.1)
