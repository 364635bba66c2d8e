"""Sites' own classes of jobs and clusters, in the forms that they have for dask-jobqueue."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, get_devices
from starling.batch import Job, JobQueueCluster, LocalCluster, SLURMJob

pytestmark = pytest.mark.full_program

SUBMIT = """#!/bin/bash
set -m
cp "$1" "$0.$$"
bash "$0.$$" >"$0.$$.log" 2>&1 &
echo "3 notices; accepted as <$!>"
"""


@pytest.fixture
def options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    (tmp_path / "submit").write_text(SUBMIT)
    (tmp_path / "submit").chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    yield {
        "cores": 1,
        "memory": "1 GB",
        "scheduler_options": {"host": "127.0.0.1", "dashboard": False},
        "shared_temp_directory": tmp_path / "shared",
        "worker_extra_args": ["--host 127.0.0.1"],
    }
    assert not list(tmp_path.glob("shared/*"))


class SiteJob(Job):
    submit_command = "submit"
    cancel_command = """sh -c 'kill -s KILL -- "-$0"'"""
    config_name = "site"
    job_id_regexp = r"<(?P<job_id>\d+)>"

    def __init__(self, scheduler: str, name: str, island: str | None = None, **options: Any) -> None:
        super().__init__(scheduler, name, **options)
        island = island or dask.config.get(f"jobqueue.{self.config_name}.island")
        self.job_header = f"#SBATCH --time=10\n#SBATCH -c {self.worker_cores}"
        self._command_template = f"ISLAND={island} {self._command_template}"


def is_running(job_id: str) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", job_id], capture_output=True, text=True).stdout
    return state.strip()[:1] not in ("", "Z")


def test_a_sites_job_gets_the_secret_the_settings_and_a_lifetime(options: dict[str, Any]) -> None:
    calls = []

    class SiteCluster(JobQueueCluster):
        job_cls = SiteJob

        async def _start(self) -> None:
            await super()._start()
            calls.append("start")

        async def _close(self) -> None:
            await super()._close()
            calls.append("close")

    settings = {"jobqueue.site.island": "north", "site.password": "hunter2"}
    with dask.config.set(settings), SiteCluster(1, **options) as cluster, Client(cluster) as client:
        found = client.submit(lambda: (os.environ["ISLAND"], dask.config.get("site.password")))
        assert found.result(TIMEOUT_SECONDS) == ("north", "hunter2")
        assert "--job-lifetime 510" in cluster.job_script()
        assert "DASK_" not in cluster.job_script()
        [job] = cluster.workers.values()
        job_id = job.job_id  # type: ignore[attr-defined]
        assert is_running(job_id)
    until(lambda: not is_running(job_id))
    assert calls == ["start", "close"]


def test_a_subclass_replaces_the_command_the_submission_and_the_cancellation(options: dict[str, Any]) -> None:
    processes: dict[str, subprocess.Popen[bytes]] = {}

    class ApiJob(SLURMJob):
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            self._command_template = f"dask worker {self.scheduler} --host 127.0.0.1 --name {self.name} --nthreads 3"

        def job_script(self) -> str:
            return f"{self.job_header}\nexec {self._command_template}"

        async def _submit_job(self, script_filename: str) -> str:
            processes["first"] = subprocess.Popen(["bash", "-c", Path(script_filename).read_text()])
            return "first"

        def _job_id_from_submit_output(self, out: str) -> str:
            return out

        @classmethod
        async def _close_job(cls, job_id: str, cancel_command: str) -> None:
            processes[job_id].kill()

    with JobQueueCluster(1, ApiJob, **options) as cluster:
        cluster.wait_for_workers(1, TIMEOUT_SECONDS)
        assert [worker["nthreads"] for worker in cluster.scheduler_info["workers"].values()] == [3]
    assert processes["first"].wait(TIMEOUT_SECONDS) == -9


def test_a_script_without_starlings_workers_warns(options: dict[str, Any]) -> None:
    class OtherJob(SLURMJob):
        def job_script(self) -> str:
            return "other-worker"

    with pytest.warns(UserWarning, match="Dask's workers cannot join"):
        JobQueueCluster(job_cls=OtherJob, **options).close()


def test_local_jobs_are_replaced_and_end_with_the_cluster(options: dict[str, Any], tmp_path: Path, caplog: Any) -> None:
    prologue = [f"mkdir {tmp_path}/first 2>/dev/null && exit 1"]
    with LocalCluster(1, job_script_prologue=prologue, **options) as cluster:
        cluster.wait_for_workers(1, TIMEOUT_SECONDS)
        [job_id] = cluster.job_ids.values()
    assert "has ended before a worker joined" in caplog.text
    assert not is_running(job_id)


def test_a_job_declares_the_devices_that_it_is_granted(options: dict[str, Any]) -> None:
    grant = ["export CUDA_VISIBLE_DEVICES=6"]
    with LocalCluster(1, devices="auto", job_script_prologue=grant, **options) as cluster, Client(cluster) as client:
        assert client.submit(get_devices, resources={"GPU": 1}).result(TIMEOUT_SECONDS) == ["6"]


def test_scale_down_removes_the_named_job(options: dict[str, Any]) -> None:
    with LocalCluster(**options) as cluster:
        cluster.scale_up(2)
        planned = cluster.plan
        cluster.wait_for_workers(2, TIMEOUT_SECONDS)
        until(lambda: planned == cluster.requested == cluster.observed == cluster.worker_spec.keys())
        first, second = sorted(planned)
        cluster.scale_down([first])
        until(lambda: list(cluster.job_ids) == [second])
        assert cluster.plan == {second}


def test_the_stand_in_has_the_defaults_of_the_configuration() -> None:
    program = "import dask, dask_jobqueue; print(dask.config.get('jobqueue.lsf.walltime'), dask_jobqueue.__version__)"
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-c", f"import starling; starling.as_distributed(); {program}"]
    assert subprocess.check_output(command, env=environment, text=True).split() == ["00:30", "0.9.0"]


TWO_NETWORKS = """
import subprocess, sys
from starling import Client, SLURMCluster

def run(commands):
    subprocess.run(["bash", "-ec", commands], check=True)

# The job's namespace reaches the second network only, and the default route is on the third.
holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; read line"], stdin=-1, stdout=-1)
holder.stdout.readline()
enter = f"nsenter --net --target {holder.pid}"
run("ip link set lo up")
for net in (1, 5, 9):
    run(f"ip link add a{net} type veth peer name b{net}; ip address add 10.{net}.0.5/24 dev a{net}")
    run(f"ip link set a{net} up; ip link set b{net} up")
run(f"ip route add default dev a9; ip link set b5 netns {holder.pid}")
run(f"{enter} sh -ec 'ip link set lo up; ip address add 10.5.0.6/24 dev b5; ip link set b5 up'")
with SLURMCluster(cores=1, memory="1 GB", shared_temp_directory=sys.argv[1]) as cluster, Client(cluster) as client:
    assert cluster.scheduler_address.startswith("tcp://10.9.0.5:"), cluster.scheduler_address
    job = subprocess.Popen([*enter.split(), "bash", "-c", cluster.job_script()])
    try:
        assert client.submit(abs, -1).result(int(sys.argv[2])) == 1
    finally:
        job.kill()
"""


@pytest.mark.linux_only
def test_jobs_try_the_default_route_and_then_the_other_networks(tmp_path: Path) -> None:
    isolated = ["unshare", "--map-root-user", "--net"]
    environment = os.environ | {
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "PATH": f"{os.environ['PATH']}:/usr/sbin",
    }
    probe = [*isolated, "ip", "link", "add", "a0", "type", "veth", "peer", "name", "b0"]
    if not shutil.which("unshare") or subprocess.run(probe, env=environment, capture_output=True).returncode != 0:
        pytest.skip("network-namespaces: unshare or ip cannot make a network")
    command = [*isolated, sys.executable, "-c", TWO_NETWORKS, str(tmp_path), str(int(TIMEOUT_SECONDS))]
    subprocess.run(command, env=environment, check=True)


@pytest.mark.linux_only
def test_a_job_imports_the_clients_modules_once(options: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STARLING_IMPORTS", "colorsys")
    with (
        LocalCluster(1, job_script_prologue=["unset STARLING_IMPORTS"], **options) as cluster,
        Client(cluster) as client,
    ):
        assert client.submit(lambda: "colorsys" in sys.modules).result(TIMEOUT_SECONDS)
