"""Job scripts, and parsing the output of batch system commands. `real_slurm.py` tests against a real Slurm."""

from __future__ import annotations

import math
import os
import subprocess
from pathlib import Path
from typing import Any

import dask
import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, get_worker
from starling.batch import JobQueueCluster, LSFCluster, PBSCluster, SGECluster, SLURMCluster, _queue
from starling.batch._script import JobScript

Kind = type[JobQueueCluster]
SIZE = {"cores": 2, "memory": "4 GB"}
LOOPBACK = {"host": "127.0.0.1", "dashboard": False}


def script(kind: Kind, **options: Any) -> JobScript:
    return JobScript(kind._system, kind._settings_of(SIZE | options))


@pytest.mark.parametrize(
    ("kind", "prefix", "directives"),
    [
        (SLURMCluster, "#SBATCH", "-J fit|-p long|-n 1|--cpus-per-task=2|--mem=4G|-t 00:30:00"),
        (PBSCluster, "#PBS", "-N fit|-q long|-l select=1:ncpus=2:mem=3815MB|-l walltime=00:30:00"),
        (SGECluster, "#$", "-N fit|-q long|-l h_rt=00:30:00|-cwd|-j y"),
        (LSFCluster, "#BSUB", '-J fit|-q long|-n 2|-R "span[hosts=1]"|-M 4000000|-W 00:30'),
    ],
)
def test_headers(kind: Kind, prefix: str, directives: str) -> None:
    header = script(kind, job_name="fit", queue="long").header("job")
    assert header.splitlines() == [f"{prefix} {directive}" for directive in directives.split("|")]


@pytest.mark.parametrize(
    ("kind", "options", "walltime"),
    [
        (SLURMCluster, {"walltime": 20}, 1_200),
        (SLURMCluster, {"walltime": "20:30"}, 1_230),
        (SLURMCluster, {"walltime": "1-2"}, 93_600),
        (SLURMCluster, {"walltime": "1-2:03"}, 93_780),
        (SLURMCluster, {"job_extra_directives": ["--time=2:00:00", "--time-min=5"]}, 7_200),
        (SLURMCluster, {"walltime": "UNLIMITED"}, math.inf),
        (SLURMCluster, {"job_directives_skip": ["-t "]}, math.inf),
        (SLURMCluster, {"worker_extra_args": ["--lifetime", "25m", "--lifetime-stagger", "4m"]}, 1_350),
        (PBSCluster, {"walltime": "3600"}, 3_600),
        (SGECluster, {"walltime": "2::"}, 7_200),
        (LSFCluster, {"walltime": "20:30"}, 73_800),
    ],
)
def test_a_job_is_renewed_before_its_wall_time(kind: Kind, options: dict[str, Any], walltime: float) -> None:
    assert script(kind, **options).renewal_age == walltime - 270


def test_arguments_take_precedence_over_the_configuration() -> None:
    site = {"name": "fit", "queue": "long", "cores": 36, "job-extra": ["--qos=high"], "project": "lab"}
    with dask.config.set({"jobqueue.slurm": site}), pytest.warns(FutureWarning):
        header = script(SLURMCluster, cores=None, queue="short").header("job")
    assert all(part in header for part in ("-J fit", "-p short", "task=36", "--qos=high", "-A lab"))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"memory": None}, "give both"),
        ({"memory": 16}, "with a unit"),
        ({"processes": 3}, "from 1 to cores"),
        ({"walltime": "1 hour"}, "not a wall time"),
        ({"walltime": "1h"}, "not a wall time"),
        ({"wall_time": "10"}, "did you mean walltime"),
        ({"queue": "long\necho"}, "line break"),
        ({"job_script_prologue": "module load x"}, "give a list"),
    ],
)
def test_invalid_options_have_helpful_errors(options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        script(SLURMCluster, **options)


@pytest.mark.parametrize(
    ("kind", "submitted", "job", "listed", "over"),
    [
        (SLURMCluster, "300 hours are left\nSubmitted batch job 42", "42", "42_[1-3]", "421"),
        (PBSCluster, "42.head.site", "42.head.site", "42.hea* ada q fit -- 1 2 4gb 00:30 Q --", "42.head ada C --"),
        (SGECluster, 'Your job 42 ("fit") has been submitted', "42", " 42 0.5 fit ada qw", " 42 0.5 fit ada Eqw"),
        (LSFCluster, "Job <42> is submitted to queue <q1>.", "42", "42 ada PEND q1", "No unfinished job found"),
    ],
)
def test_the_output_of_commands_is_read(
    kind: Kind, submitted: str, job: str, listed: str, over: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    outputs = iter([submitted, over, listed, over, over])
    monkeypatch.setattr(_queue, "_run", lambda *_: next(outputs))
    monkeypatch.setattr(_queue, "LIST_INTERVAL_SECONDS", 0)
    monkeypatch.chdir(tmp_path)
    queue = _queue.JobQueue(kind._system, kind._settings_of(SIZE | {"cancel_command": "touch"}), "secret")
    queue.submit("first", "")
    assert [queue.poll_ended() for _ in range(4)] == [set(), set(), set(), {"first"}]
    queue.close()
    assert os.listdir() == [job]


def test_a_missing_command_is_raised(tmp_path: Path) -> None:
    options = {"submit_command": str(tmp_path / "sbatch"), "shared_temp_directory": tmp_path}
    with SLURMCluster(1, **SIZE, scheduler_options=LOOPBACK, **options) as cluster:  # noqa: SIM117
        with pytest.raises(RuntimeError, match="sbatch cannot be run"):
            cluster.wait_for_workers(1, TIMEOUT_SECONDS)
    assert os.listdir(tmp_path) == []


def test_a_script_runs_workers_that_end_without_their_scheduler(tmp_path: Path) -> None:
    with PBSCluster(
        **SIZE,
        scheduler_options=LOOPBACK,
        shared_temp_directory=tmp_path / "it's shared",
        job_script_prologue=[f"export SCRATCH={tmp_path} PYTHONPATH={Path(__file__).parent.parent}"],
        local_directory='$SCRATCH/a "b" $(c)',
        worker_extra_args=["--host localhost", "--resources 'GPU=1 disk=2'", "--scheduler-timeout 2", "--nthreads 3"],
    ) as cluster:
        [secret] = (tmp_path / "it's shared").iterdir()
        assert secret.stat().st_mode & 0o077 == 0
        assert secret.read_text() not in cluster.job_script()
        job = subprocess.Popen(["bash", "-c", cluster.job_script()], stderr=subprocess.PIPE, text=True)
        try:
            with Client(cluster, set_as_default=False) as client:
                client.wait_for_workers(2, timeout=TIMEOUT_SECONDS)
                assert list(client.nthreads().values()) == [3, 3]
                folder = client.submit(lambda: get_worker().local_directory, resources={"disk": 2}).result()
                assert Path(folder).is_relative_to(tmp_path / 'a "b" $(c)')
            cluster._companion._process.kill()
            assert job.communicate(timeout=TIMEOUT_SECONDS)[1].count("there was no scheduler") == 2
        finally:
            job.kill()
