"""Compares job headers with those of the real dask-jobqueue, for random arguments: `python jobqueue_headers.py`."""

from __future__ import annotations

import importlib
import random
import tempfile
import warnings
from typing import Any

from starling import batch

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
    "Moab": {"account": ["lab"], "resource_spec": ["nodes=1:ppn=4"]},
    "OAR": {
        "project": ["lab"],
        "resource_spec": ["/host=1"],
        "memory_per_core_property_name": ["memcore", "not_applicable"],
        "job_extra_directives": [["-t besteffort"], ["-p a=1", "-p b=2"]],
    },
    "HTCondor": {
        "queue": [],
        "walltime": [],
        "job_extra_directives": [{"universe": "docker", "RequestCpus": 3}],
        "job_directives_skip": [["batch_name"], ["RequestDisk", "MY.DaskWorkerDisk"]],
    },
}
CASES = 500


def describe(cluster: Any, options: dict[str, Any]) -> tuple[object, ...]:
    job = cluster.job_cls(name="job", **options)
    directives = list(getattr(job, "job_header_dict", {}).items())
    return job.job_header, directives, job.worker_processes, job.worker_process_threads, job.worker_process_memory


def main() -> None:
    warnings.filterwarnings("ignore", ".*OAR")
    real, rng = importlib.import_module("dask_jobqueue"), random.Random(0)
    for system, system_options in SYSTEM_OPTIONS.items():
        for _ in range(CASES):
            options = {
                name: rng.choice(values)
                for name, values in (COMMON | system_options).items()
                if values and rng.random() < 0.5
            }
            memory = f"{rng.choice([2, 7.5, 10, 24, 999, 1024])} {rng.choice(['MB', 'MiB', 'GB', 'GiB'])}"
            options |= {"cores": rng.randint(1, 64), "memory": memory}
            options |= {"disk": memory} if system == "HTCondor" else {}
            ours, theirs = (describe(getattr(package, f"{system}Cluster"), options) for package in (batch, real))
            assert ours == theirs, (options, ours, theirs)
        print(f"{system}: {CASES} headers are those of dask-jobqueue {real.__version__}")


if __name__ == "__main__":
    main()
