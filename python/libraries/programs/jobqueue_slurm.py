"""dask-jobqueue's SLURMCluster, with mock sbatch and scancel commands that start and kill local processes."""

import os
import tempfile

SBATCH = """#!/bin/sh
cp "$1" "$0.$$"
setsid bash "$0.$$" >/dev/null 2>&1 &
echo "Submitted batch job $!"
"""
SCANCEL = """#!/bin/bash
kill -- "-$1" 2>/dev/null
exit 0
"""


def main(folder):
    from dask.distributed import Client
    from dask_jobqueue import SLURMCluster

    for name, text in (("sbatch", SBATCH), ("scancel", SCANCEL)):
        with open(f"{folder}/{name}", "w") as file:
            file.write(text)
        os.chmod(f"{folder}/{name}", 0o755)
    os.environ["PATH"] = folder + os.pathsep + os.environ["PATH"]
    scheduler = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
    with SLURMCluster(
        cores=1,
        memory="1GB",
        nanny=False,
        scheduler_options=scheduler,
        worker_extra_args=["--host", "127.0.0.1", "--no-dashboard"],
    ) as cluster:
        cluster.scale(jobs=2)
        with Client(cluster) as client:
            client.wait_for_workers(2, timeout=120)
            assert client.submit(sum, client.map(abs, range(-4, 0))).result() == 10


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(folder)
