"""`starling scheduler` and `starling worker`, with Dask's command lines."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import dask
import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, get_worker, launch

pytestmark = pytest.mark.full_program

PRELOAD = """
import click, os

@click.command()
@click.option("--region")
def dask_setup(worker, region):
    os.environ["REGION"] = region
"""


def translate(line: str) -> set[str]:
    """The node's arguments for a command line."""
    with mock.patch.dict(os.environ), mock.patch("os.execvp") as execute:
        launch.main(shlex.split(line))
    return set(execute.call_args.args[1][1:])


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("scheduler --host 0.0.0.0", "--listen=/ip4/0.0.0.0/tcp/8786 --no-data-dir --dask-command"),
        ("--role scheduler --host 127.0.0.1", "--listen=/ip4/127.0.0.1/tcp/0"),
        ("scheduler --host tcp://127.0.0.1:9 --dashboard-address :0", "--listen=/ip4/127.0.0.1/tcp/9"),
        ("scheduler --port 1,2 --protocol tcp,tls", "--listen=/ip4/0.0.0.0/tcp/1 --listen=/ip4/0.0.0.0/tcp/2"),
        ("scheduler --interface ib0 --port 9 --no-dashboard --no-show", "--interface=ib0 --ports=9 --no-dashboard"),
        ("scheduler --dashboard-address localhost:9 --tasks-max 5", "--dashboard-address=127.0.0.1:9 --tasks-max=5"),
        ("worker tls://head", "--join=head:8786 --death-timeout=36500d"),
        ("worker :9", "--join=127.0.0.1:9 --listen=/ip4/127.0.0.1/tcp/0"),
        ("worker --secret-file s [::1]:9 --nworkers -1", "--join=[::1]:9 --secret-file=s --nworkers=-1"),
        ("worker a --name b --name c --nthreads 1 --nthreads 2 --no-nanny", "--name=c --threads=2"),
        (
            "worker a --memory-limit 4e9 --resources 'GPU=2 MEM=10e9'",
            "--memory-limit=4000000000 --resources=GPU=2,MEM=10e9",
        ),
        ("worker a --memory-limit 1 --worker-port 3000:3026 --nanny-port 1:2", "--memory-limit=1.0 --ports=3000:3026"),
        ("worker a --listen-address tcp://127.0.0.1:9", "--listen=/ip4/127.0.0.1/tcp/0 --ports=9"),
        (
            "worker a --lifetime '1 hour' --lifetime-stagger 0 --death-timeout 2m",
            "--lifetime=3600000ms --death-timeout=120000ms",
        ),
        (
            "--join a --join b --job-lifetime 60 --worker-class distributed.Nanny",
            "--join=a --join=b --lifetime=60000ms",
        ),
    ],
)
@pytest.mark.filterwarnings("error")
def test_command_lines_are_translated(line: str, expected: str) -> None:
    assert set(expected.split()) <= translate(line)


def test_options_override_settings() -> None:
    lifetime = {"duration": "1h", "stagger": "1s", "restart": True}
    with dask.config.set({"scheduler-address": "tcp://head:1", "distributed.worker.lifetime": lifetime}):
        assert {"--join=head:1", "--lifetime=3600000ms", "--lifetime-restart"} <= translate("worker")
        arguments = translate("worker other --lifetime 5 --no-lifetime-restart")
        assert {"--join=other:8786", "--lifetime=5000ms", "--lifetime-stagger=1000ms"} <= arguments
        assert "--lifetime-restart" not in arguments
        assert "--lifetime-restart" not in translate("--job-lifetime 60")


def test_a_scheduler_listens_where_its_configuration_file_says() -> None:
    assert translate("scheduler --config a") == {"--role=scheduler", "--config=a", "--dask-command", "--no-data-dir"}


def test_credentials_in_the_settings_stay_out_of_the_command_line() -> None:
    ticket, source = "starling://hidden@head:1", "import os; os.environ['TOKEN'] = 'hidden'"
    with (
        dask.config.set({"scheduler-address": ticket, "distributed.worker.preload": [source]}),
        mock.patch.dict(os.environ, DASK_SCHEDULER_ADDRESS=ticket),
        mock.patch("os.execvp") as execute,
    ):
        launch.main(["worker"])
        assert {name for name in os.environ if "hidden" in os.environ[name]} == {"STARLING_SECRET", "STARLING_PRELOAD"}
    assert "hidden" not in str(execute.call_args)


def test_a_preload_of_the_settings_does_not_hide_an_unknown_option() -> None:
    with dask.config.set({"distributed.worker.preload": ["json"]}):
        assert {"--preload=json", "--memory-limt=1GB"} <= translate("worker head --memory-limt=1GB")


@pytest.mark.parametrize("option", ["--tls-cert a.pem", "--protocol ucx", "--worker-class dask_cuda.CUDAWorker"])
def test_an_unsupported_option_warns(option: str) -> None:
    with pytest.warns(UserWarning, match="has no effect"):
        translate(f"worker head {option}")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("scheduler --port 70000", "not a port"),
        ("scheduler --idle-timeout soon", "not a duration"),
        ("worker a --memory-limit much", "not a size"),
        ("worker a --host 127.0.0.1 --interface lo", "leave out one"),
        ("worker a --listen-address :1 --worker-port 2", "leave out --host and --worker-port"),
    ],
)
def test_an_invalid_option_is_an_error(line: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        translate(line)


class Job:
    """Runs commands under the name `dask`, as a user who has no secret yet."""

    def __init__(self, program: str, home: Path) -> None:
        self.home, self.file = home, home / "cluster.json"
        self.processes: list[subprocess.Popen[bytes]] = []
        (home / "dask").symlink_to(program)

    def start(self, line: str, **variables: str) -> subprocess.Popen[bytes]:
        command = [str(self.home / "dask"), *shlex.split(line), "--scheduler-file", str(self.file)]
        self.processes.append(subprocess.Popen(command, cwd=self.home, env=os.environ | variables))
        return self.processes[-1]

    def exit_codes(self) -> list[int]:
        return [process.wait(TIMEOUT_SECONDS) for process in self.processes]


@pytest.fixture
def job(program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Job]:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "STARLING_SECRET"):
        monkeypatch.delenv(name, raising=False)
    yield (job := Job(program, tmp_path))
    for process in job.processes:
        process.kill()
        process.wait()


def test_a_job_script_computes_and_ends_only_for_the_holder_of_the_secret(job: Job, program: str) -> None:
    (job.home / "setup.py").write_text(PRELOAD)
    with socket.create_server(("127.0.0.1", 0)) as occupied:
        first = occupied.getsockname()[1]
        ports = f"--host 127.0.0.1 --worker-port {first}:{min(first + 50, 65535)}"
        line = f"worker --nworkers 2 --nthreads 1 --name w {ports} --preload setup.py --region north"
        job.start(line, DASK_DISTRIBUTED__WORKER__RESOURCES='{"GPU": 1}')
        job.start("scheduler --host 127.0.0.1 --port 0 --no-dashboard")
        client = Client(scheduler_file=job.file, timeout=TIMEOUT_SECONDS)
        client.wait_for_workers(2, TIMEOUT_SECONDS)
    with client:
        workers = client.scheduler_info()["workers"]
        assert sorted(worker["name"] for worker in workers.values()) == ["w-0", "w-1"]
        assert all(first < int(re.findall(r":(\d+)/", address)[0]) <= first + 50 for address in workers)
        address = json.loads(job.file.read_text())["address"]
        issue = [program, "ticket", "--role", "client", "--join", address]
        guest = Client(re.findall(r"starling://\S+", subprocess.check_output(issue, text=True))[0])
        # The scheduler itself checks a request.
        request = {"name": "starling.shutdown.requests", "value": "0" * 64, "maxsize": 16, "wait_ms": None}
        guest._session.rpc("shared", request={"put": request})
        with pytest.warns(UserWarning, match="needs its secret"):
            guest.shutdown()
        assert client.submit(os.getenv, "REGION", resources={"GPU": 1}).result(TIMEOUT_SECONDS) == "north"
        assert [process.poll() for process in job.processes] == [None, None]
        client.shutdown()
    assert job.exit_codes() == [0, 0]
    assert not job.file.exists()


def test_a_client_waits_for_a_scheduler_that_starts_later(job: Job, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STARLING_SECRET", secrets.token_hex(32))
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"tcp://127.0.0.1:{probe.getsockname()[1]}"
    threading.Timer(1, job.start, [f"scheduler --host {address} --no-dashboard"]).start()
    with dask.config.set({"distributed.comm.timeouts.connect": TIMEOUT_SECONDS}), Client(address) as client:
        assert client.scheduler.address == address


def test_an_idle_scheduler_ends(job: Job) -> None:
    job.start("scheduler --host 127.0.0.1 --port 0 --no-dashboard --idle-timeout 1s")
    assert job.exit_codes() == [0]


def test_a_plain_node_applies_the_settings_and_survives_shutdown(nodes: Nodes) -> None:
    (folder := nodes.folder / ".config" / "dask").mkdir(parents=True)
    settings = {"worker": {"resources": {"GPU": 1}}, "nanny": {"environ": {"REGION": "north"}}}
    (folder / "a.json").write_text(json.dumps({"distributed": settings, "temporary-directory": f"{folder}/scratch"}))
    nodes.start_worker("plain")
    nodes.client().shutdown()
    with nodes.client() as client:
        until(client.nthreads)
        future = client.submit(lambda: (os.getenv("REGION"), get_worker().local_directory), resources={"GPU": 1})
        region, directory = future.result(TIMEOUT_SECONDS)
    assert (region, Path(directory).parent) == ("north", folder / "scratch")
