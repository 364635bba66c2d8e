"""Compares job headers with those of the real dask-jobqueue, for random arguments: `python jobqueue_headers.py`."""

from __future__ import annotations

import importlib
import random
import tempfile
from typing import Any

from starling import batch
from starling.batch._script import JobScript

COMMON: dict[str, list[Any]] = {
    "queue": ["regular"],
    "walltime": ["02:30", "45"],
    "job_name": ["fit"],
    "processes": [1],
    "log_directory": [tempfile.gettempdir()],
    "job_extra_directives": [["-x 1", '--comment="a b"']],
    "job_directives_skip": [["--mem", "-M"], ["-n", "select"]],
}
SYSTEM_OPTIONS: dict[str, dict[str, list[Any]]] = {
    "SLURM": {"account": ["lab"], "job_cpu": [3], "job_mem": ["5G", 0]},
    "PBS": {"account": ["lab"], "resource_spec": ["nodes=1:ppn=4"]},
    "SGE": {"project": ["lab"], "resource_spec": ["m_mem_free=4G"]},
    "LSF": {"project": ["our lab"], "ncpus": [1, 5], "mem": [3 * 10**9], "lsf_units": ["mb", "GB"]},
}
CASES = 500


def main() -> None:
    real, rng = importlib.import_module("dask_jobqueue"), random.Random(0)
    for system, system_options in SYSTEM_OPTIONS.items():
        cluster = getattr(batch, f"{system}Cluster")
        for _ in range(CASES):
            options = {
                name: rng.choice(values) for name, values in (COMMON | system_options).items() if rng.random() < 0.5
            }
            memory = f"{rng.choice([2, 7.5, 10, 24, 999, 1024])} {rng.choice(['MB', 'MiB', 'GB', 'GiB'])}"
            options |= {"cores": rng.randint(1, 64), "memory": memory}
            job = getattr(real, f"{system}Cluster").job_cls(name="job", **options)
            settings = cluster._settings_of(options)
            ours = JobScript(cluster._system, settings).header("job"), settings["processes"]
            assert ours == (job.job_header, job.worker_processes), (options, ours, job.job_header)
        print(f"{system}: {CASES} headers are those of dask-jobqueue {real.__version__}")


if __name__ == "__main__":
    main()
