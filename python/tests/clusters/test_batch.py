"""Job scripts, and the output of batch systems. `test_real_slurm.py` and `test_real_htcondor.py` use real systems."""

from __future__ import annotations

import asyncio
import getpass
import json
import math
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import dask
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, get_worker
from starling.batch import (
    HTCondorCluster,
    Job,
    JobQueueCluster,
    LSFCluster,
    MoabCluster,
    OARCluster,
    PBSCluster,
    SGECluster,
    SLURMCluster,
    _commands,
    _lifetime,
    _queue,
    _shell,
)
from starling.batch._job import JobContext
from starling.batch._runner_slurm import SLURMRunner

Kind = type[JobQueueCluster]
SIZE = {"cores": 2, "memory": "4 GB"}
LOOPBACK = {"host": "127.0.0.1", "dashboard": False}
REQUIRED: dict[Kind, dict[str, Any]] = {
    HTCondorCluster: {"disk": "1 GB"},
    OARCluster: {"memory_per_core_property_name": "memcore"},
}


def job_of(kind: Kind, **options: Any) -> Job:
    context = JobContext(secret_file="/home/ticket")
    return kind.job_cls._create_in(context, "tcp://head:1", "job", SIZE | REQUIRED.get(kind, {}) | options)


def fake_commands(monkeypatch: pytest.MonkeyPatch, *outputs: str) -> list[str]:
    """Answers commands with these outputs in turn, and returns the list that records them."""
    commands: list[str] = []

    async def run(command: list[str], *_: object) -> str:
        commands.append(" ".join(command))
        return outputs[len(commands) - 1]

    monkeypatch.setattr(_commands, "run", run)
    monkeypatch.setattr(_queue, "LIST_INTERVAL_SECONDS", 0)
    return commands


@pytest.mark.parametrize(
    ("kind", "prefix", "directives"),
    [
        (SLURMCluster, "#SBATCH", "-J fit|-p long|-n 1|--cpus-per-task=2|--mem=4G|-t 00:30:00"),
        (PBSCluster, "#PBS", "-N fit|-q long|-l select=1:ncpus=2:mem=3815MB|-l walltime=00:30:00"),
        (SGECluster, "#$", "-N fit|-q long|-l h_rt=00:30:00|-cwd|-j y"),
        (LSFCluster, "#BSUB", '-J fit|-q long|-n 2|-R "span[hosts=1]"|-M 4000000|-W 00:30'),
        (MoabCluster, "#PBS", "-N fit|-q long|-l select=1:ncpus=2:mem=3815MB|-l walltime=00:30:00"),
        (OARCluster, "#OAR", "-n fit|-q long|-l /nodes=1/core=2,walltime=00:30:00|-p memcore>=1908"),
    ],
)
def test_headers(kind: Kind, prefix: str, directives: str) -> None:
    header = job_of(kind, job_name="fit", queue="long").job_header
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
        (OARCluster, {"walltime": "2"}, 7_200),
        (MoabCluster, {"walltime": "1:02:00:00"}, 93_600),
        (HTCondorCluster, {}, math.inf),
        (HTCondorCluster, {"job_extra_directives": {"+MaxRuntime": 7_200, "allowed_job_duration": 3_600}}, 3_600),
    ],
)
def test_a_job_is_renewed_before_its_wall_time(kind: Kind, options: dict[str, Any], walltime: float) -> None:
    job = job_of(kind, **options)
    assert _lifetime.renewal_age(job._system.walltime(job.job_script()), job._command_template) == walltime - 270


def test_arguments_take_precedence_over_the_configuration() -> None:
    site = {"name": "fit", "queue": "long", "cores": 36, "job-extra": ["--qos=high"], "project": "lab"}
    with dask.config.set({"jobqueue.slurm": site}), pytest.warns(FutureWarning):
        header = job_of(SLURMCluster, cores=None, queue="short").job_header
    assert all(part in header for part in ("-J fit", "-p short", "task=36", "--qos=high", "-A lab"))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"memory": None}, "pass both"),
        ({"memory": 16}, "with a unit"),
        ({"processes": 3}, "from 1 to cores"),
        ({"walltime": "1 hour"}, "not a wall time"),
        ({"walltime": "1h"}, "not a wall time"),
        ({"wall_time": "10"}, "did you mean walltime"),
        ({"queue": "long\necho"}, "line break"),
        ({"job_script_prologue": "module load x"}, "pass a list"),
    ],
)
def test_invalid_options_have_helpful_errors(options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        SLURMCluster(**SIZE | options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "submitted", "job", "listed", "over"),
    [
        (SLURMCluster, "300 hours are left\nSubmitted batch job 42", "42", "42_[1-3]", "421"),
        (PBSCluster, "42.head.site", "42.head.site", "42.hea* ada q fit -- 1 2 4gb 00:30 Q --", "42.head ada C --"),
        (SGECluster, 'Your job 42 ("fit") has been submitted', "42", " 42 0.5 fit ada qw", " 42 0.5 fit ada Eqw"),
        (LSFCluster, "Job <42> is submitted to queue <q1>.", "42", "42 ada PEND q1", "No unfinished job found"),
        (HTCondorCluster, "1 job(s) submitted to cluster 42.", "42.0", "42.0 5 16 Spooling", "42.0 5 13 No file"),
        (MoabCluster, "\nMoab.42\n", "Moab.42", "Moab.42 ada Idle 2", "42 eligible jobs"),
        (OARCluster, "[ADMISSION RULE] 3 resources\nOAR_JOB_ID=42", "42", "42 W ada 0:00:00", "Job id S User"),
    ],
)
def test_the_output_of_commands_is_read(
    kind: Kind, submitted: str, job: str, listed: str, over: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    first_listing = [] if kind.job_cls._system.submit_program else [listed]
    fake_commands(monkeypatch, submitted, *first_listing, over, listed, over, over)
    monkeypatch.chdir(tmp_path)
    queue = _queue.JobQueue()
    queue.submit("first", job_of(kind, cancel_command="touch"))
    assert [list(queue.poll_ended()) for _ in range(4)] == [[], [], [], ["first"]]
    queue.close()
    assert os.listdir() == [job]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("submitted", "options", "environment"),
    [
        ("Submitted batch job 42 on cluster far", {"job_extra_directives": ["--clusters=near,far"]}, {}),
        ("42;far", {}, {}),
        ("42", {"job_extra_directives": ["-M far"]}, {}),
        ("42", {"job_extra_directives": ["-Mnear"]}, {"SBATCH_CLUSTERS": "far"}),
        ("42", {"submit_command": "sbatch --clusters far"}, {"SLURM_CLUSTERS": "near"}),
    ],
)
def test_a_job_is_listed_and_cancelled_on_its_slurm_cluster(
    submitted: str, options: dict[str, Any], environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = fake_commands(monkeypatch, submitted, "CLUSTER: far\n42", "")
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    queue = _queue.JobQueue()
    queue.submit("first", job_of(SLURMCluster, **options))
    queue.poll_ended()
    queue.cancel("first")
    queue.close()
    assert commands[1].startswith("squeue --clusters=far ")
    assert commands[2] == "scancel --clusters=far 42"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "operand"),
    [
        ({"queue": "main"}, ""),
        ({"queue": "other@far"}, " @far"),
        ({"queue": "main", "job_extra_directives": ["-q @far.site:15001"]}, " @far.site:15001"),
        ({"queue": "other@near", "submit_command": "qsub -q other@far"}, " @far"),
    ],
)
def test_a_job_is_listed_on_its_pbs_server(
    options: dict[str, Any], operand: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = fake_commands(monkeypatch, "42.far", *["42.far ada q fit -- 1 2 4gb 00:30 Q --"] * 3)
    queue = _queue.JobQueue()
    queue.submit("first", job_of(PBSCluster, cancel_command="true", **options))
    assert [queue.poll_ended() for _ in range(2)] == [{}, {}]
    queue.close()
    assert commands[-1] == f"qstat -u {getpass.getuser()}{operand}"


@pytest.mark.slow
@pytest.mark.parametrize(("message", "ended"), [("No unfinished job found", ["first"]), ("LSF is down", [])])
def test_an_empty_listing_of_lsf_may_fail(
    message: str, ended: list[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for name, text in {"bsub": "echo 'Job <42> is submitted'", "bjobs": f"echo {message} >&2; exit 255"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}")
        (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(_queue, "LIST_INTERVAL_SECONDS", 0)
    queue = _queue.JobQueue()
    queue.submit("first", job_of(LSFCluster, cancel_command="true"))
    assert [list(queue.poll_ended()) for _ in range(2)] == [[], ended]
    queue.close()


def test_a_runner_waits_for_the_file_of_a_live_scheduler(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A requeued job finds the file of its former attempt."""
    for name, value in {"SLURM_PROCID": "1", "SLURM_NTASKS": "3", "SLURM_JOB_ID": "7"}.items():
        monkeypatch.setenv(name, value)
    runner = SLURMRunner(scheduler_file=tmp_path / "scheduler.json", asynchronous=True)

    def announce(listener: socket.socket) -> str:
        address = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        runner.scheduler_file.write_text(json.dumps({"address": address}))
        return address

    async def requeue() -> None:
        with socket.socket() as former, socket.create_server(("127.0.0.1", 0)) as present:
            former.bind(("127.0.0.1", 0))
            announce(former)
            found = asyncio.ensure_future(runner.get_scheduler_address())
            await asyncio.sleep(0.2)
            assert announce(present) == await found

    asyncio.run(requeue())


@pytest.mark.slow
def test_a_job_that_no_listing_has_shown_is_not_taken_for_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_commands(monkeypatch, "42", *["7"] * 4)
    queue = _queue.JobQueue()
    queue.submit("first", job_of(SLURMCluster, submit_command="submit-elsewhere", cancel_command="true"))
    assert [queue.poll_ended() for _ in range(3)] == [{}, {}, {}]
    queue.close()


@pytest.mark.slow
def test_an_htcondor_job_is_listed_and_removed_in_its_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    commands = fake_commands(monkeypatch, "1 job(s) submitted to cluster 42.", *["42.0 5 13 No such file"] * 2, "")
    queue = _queue.JobQueue()
    queue.submit("first", job_of(HTCondorCluster, submit_command_extra=["-spool", "-name", "far"]))
    assert [queue.poll_ended() for _ in range(2)] == [{}, {"first": "it is on hold: No such file"}]
    queue.cancel("first")
    queue.close()
    assert commands[1].startswith("condor_q -name far ")
    assert commands[3] == "condor_rm -name far 42.0"


def test_htcondor_transfers_the_ticket_with_the_users_files() -> None:
    header = job_of(HTCondorCluster, job_extra_directives={"Transfer_Input_Files": "a, b"}).job_header
    assert header.endswith("Transfer_Input_Files = a, b, /home/ticket\nencrypt_input_files = /home/ticket")
    assert "ticket" not in job_of(HTCondorCluster, job_extra_directives={"should_transfer_files": "NO"}).job_header


@pytest.mark.parametrize(
    ("commands", "prologue", "expected"),
    [
        ("A=1 python -m node", "", "exec env A=1 python -m node"),
        ("cd $(a; b) && python -m node 'a; b' 2>&1", "", "cd $(a; b) && exec env python -m node 'a; b' 2>&1"),
        ("python -m node | tee log", "", None),
        ("python -m node; cleanup", "", None),
        ("(cd a; python -m node)", "", None),
        ("time python -m node", "", None),
        ("python -m node", "trap cleanup EXIT", None),
        ("run -m node", "run() { python $@; }", None),
    ],
)
def test_only_a_plain_last_command_replaces_the_shell(commands: str, prologue: str, expected: str | None) -> None:
    assert _shell.with_exec(commands, "node", prologue) == (expected or commands)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "submit", "expected"),
    [
        (LSFCluster, "cat > received; echo 'Job <42> is submitted'", "#BSUB -n 2\n"),
        (OARCluster, "printf '[%s]' \"$@\" > received; echo OAR_JOB_ID=42", "[-p][memcore>=1908][\n\nexec env "),
    ],
)
def test_a_script_is_submitted_without_its_path(
    kind: Kind, submit: str, expected: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("submit").write_text(submit)
    job = job_of(kind, submit_command="sh submit")
    _queue.run_coroutine(job.start)
    assert job.job_id == "42"
    assert expected in Path("received").read_text()


@pytest.mark.slow
def test_later_jobs_have_the_settings_that_the_cluster_was_created_with(tmp_path: Path) -> None:
    directives = ["--qos=high"]
    with dask.config.set({"jobqueue.slurm": SIZE | {"queue": "long", "scheduler-options": LOOPBACK}}):
        cluster = SLURMCluster(job_extra_directives=directives, shared_temp_directory=tmp_path)
        script = cluster.job_script()
    with cluster:
        directives.append("--gpus=1")
        assert cluster.job_script() == script


@pytest.mark.slow
def test_a_cluster_submits_and_closes_while_its_loop_is_busy(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    commands = fake_commands(monkeypatch, "42", "")
    monkeypatch.setattr(_queue, "LIST_INTERVAL_SECONDS", math.inf)

    async def run_one_job() -> None:
        cluster.scale(1)
        until(lambda: cluster.job_ids)
        cluster.close()

    with SLURMCluster(**SIZE, scheduler_options=LOOPBACK, shared_temp_directory=tmp_path) as cluster:
        cluster.sync(run_one_job)
    assert commands[1:] == ["scancel 42"]


@pytest.mark.slow
def test_a_missing_command_is_raised(tmp_path: Path) -> None:
    options = {"submit_command": str(tmp_path / "sbatch"), "shared_temp_directory": tmp_path}
    with SLURMCluster(1, **SIZE, scheduler_options=LOOPBACK, **options) as cluster:  # noqa: SIM117
        with pytest.raises(RuntimeError, match="sbatch cannot be run"):
            cluster.wait_for_workers(1, TIMEOUT_SECONDS)
    assert os.listdir(tmp_path) == []


@pytest.mark.slow
def test_a_script_runs_workers_that_end_without_their_scheduler(tmp_path: Path) -> None:
    with PBSCluster(
        **SIZE,
        scheduler_options=LOOPBACK,
        shared_temp_directory=tmp_path / "it's shared",
        job_script_prologue=[f"export SCRATCH={tmp_path} PYTHONPATH={Path(__file__).parents[2]}"],
        python=f"cd / && {sys.executable}",
        local_directory='$SCRATCH/a "b" $(echo "c")',
        worker_extra_args=["--host localhost", "--resources 'GPU=1 disk=2'", "--scheduler-timeout 2", "--nthreads 3"],
    ) as cluster:
        [secret] = (tmp_path / "it's shared").glob("*.secret")
        assert secret.stat().st_mode & 0o077 == 0
        assert secret.read_text() not in cluster.job_script()
        job = subprocess.Popen(["bash", "-c", cluster.job_script()], stderr=subprocess.PIPE, text=True)
        try:
            with Client(cluster, set_as_default=False) as client:
                client.wait_for_workers(2, timeout=TIMEOUT_SECONDS)
                assert list(client.nthreads().values()) == [3, 3]
                folder = client.submit(lambda: get_worker().local_directory, resources={"disk": 2}).result()
                assert Path(folder).is_relative_to(tmp_path / 'a "b" c')
            cluster._companion._process.kill()
            assert job.communicate(timeout=TIMEOUT_SECONDS)[1].count("there was no scheduler") == 2
        finally:
            job.kill()
