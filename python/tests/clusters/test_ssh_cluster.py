"""`SSHCluster`, with a real SSH server on loopback."""

from __future__ import annotations

import contextlib
import os
import socket
import socketserver
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import pytest
from waiting import TIMEOUT_SECONDS, until

from starling import Client, SSHCluster

pytestmark = pytest.mark.slow

SSHD = "/usr/sbin/sshd"
HOST = "127.0.0.1"
Options = dict[str, Any]


@pytest.fixture(scope="module")
def options(tmp_path_factory: pytest.TempPathFactory, program: str) -> Iterator[Options]:
    """The arguments of a cluster that uses a server with keys of its own."""
    if not os.path.exists(SSHD):
        pytest.skip("sshd: openssh-server is not installed")
    if os.getuid() == 0:
        os.makedirs("/run/sshd", exist_ok=True)
    folder = tmp_path_factory.mktemp("ssh")
    for key in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
    (folder / "config").write_text(
        f"HostKey {folder}/host\nAuthorizedKeysFile {folder}/user.pub\nStrictModes no\nPasswordAuthentication no\n"
        f'SetEnv "HOME={folder}" "STARLING_PROGRAM={program}" "PYTHONPATH={Path(__file__).parents[2]}"\n'
    )

    def serve(connection: socket.socket, *_: object) -> Any:
        subprocess.run([SSHD, "-i", "-f", folder / "config"], stdin=connection.fileno(), stdout=connection.fileno())

    with socketserver.ThreadingTCPServer((HOST, 0), serve) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        port = server.server_address[1]
        (folder / "known").write_text(f"[{HOST}]:{port} {(folder / 'host.pub').read_text()}")
        files = {"client_keys": [f"{folder}/user"], "known_hosts": f"{folder}/known", "config": os.devnull}
        yield {
            "connect_options": {"port": port, **files},
            "scheduler_options": {"host": HOST, "dashboard_address": ":0"},
            "worker_options": {"host": HOST, "nthreads": 1, "memory_limit": "1.5 GB", "resources": {"GPU": 1}},
        }
        server.shutdown()


def remote_commands(options: Options) -> str:
    """The command lines of all processes that the server has started."""
    home = f"HOME={Path(options['connect_options']['known_hosts']).parent}\0".encode()
    commands = ""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            commands += (process / "cmdline").read_text() if home in (process / "environ").read_bytes() else ""
    return commands


def test_a_cluster_computes_shrinks_and_grows(options: Options) -> None:
    with SSHCluster([HOST] * 3, **options) as cluster, Client(cluster, set_as_default=False) as client:
        assert [worker["memory_limit"] for worker in cluster.scheduler_info["workers"].values()] == [1.5e9] * 2
        assert client.submit(os.getenv, "SSH_CONNECTION", resources={"GPU": 1}).result().startswith(HOST)
        assert str(cluster.dashboard_link).startswith(f"http://{HOST}:")
        assert Path(cluster.secret_file).read_text() not in remote_commands(options)
        futures = [
            client.submit(uuid.uuid4, pure=False, workers=w, allow_other_workers=True) for w in client.nthreads()
        ]
        before = client.gather(futures)
        cluster.scale(1)
        until(lambda: len(cluster.workers) == 1)
        assert client.submit(list, futures).result(TIMEOUT_SECONDS) == before
        cluster.scale(2)
        cluster.wait_for_workers(2, TIMEOUT_SECONDS)
        with pytest.raises(ValueError, match="room for 2"):
            cluster.scale(3)
    until(lambda: not remote_commands(options))
    assert not os.path.exists(cluster.secret_file)


@pytest.mark.full_program
def test_the_settings_of_the_program_reach_the_nodes(options: Options) -> None:
    workers = {"host": HOST, "nthreads": 1, "env": {"REGION": "it's north", "SHELL": "replaced"}}
    options = options | {"worker_options": workers}
    options["scheduler_options"] = options["scheduler_options"] | {"allowed_failures": 0}
    with (
        dask.config.set({"distributed.worker.resources.LICENCE": 2}),
        SSHCluster([HOST] * 2, **options) as cluster,
        Client(cluster, set_as_default=False) as client,
    ):
        assert client.submit(os.getenv, "REGION", resources={"LICENCE": 2}).result(TIMEOUT_SECONDS) == "it's north"
        assert client.submit(os.getenv, "SHELL").result(TIMEOUT_SECONDS) == "replaced"
        assert "DASK_" not in remote_commands(options)


def test_a_killed_program_leaves_no_node(options: Options, tmp_path: Path) -> None:
    options = options | {"worker_options": {"host": HOST, "n_workers": 2}}
    script = f"import starling, time; starling.SSHCluster({[HOST] * 2}, **{options}); print(); time.sleep(600)"
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    with subprocess.Popen([sys.executable, "-uc", script], stdout=subprocess.PIPE, env=environment) as program:
        assert program.stdout is not None
        program.stdout.readline()
        before = remote_commands(options)
        program.kill()
    assert before.count("--role=worker") == 2
    until(lambda: not remote_commands(options))


def test_a_worker_that_does_not_start_ends_the_cluster(options: Options) -> None:
    with pytest.raises(RuntimeError, match="/no/python"):
        SSHCluster([HOST] * 2, remote_python=[sys.executable, "/no/python"], **options)
    until(lambda: not remote_commands(options))


def test_an_unknown_host_key_is_rejected(options: Options) -> None:
    with pytest.raises(RuntimeError, match="Host key verification failed"):
        SSHCluster([HOST], options["connect_options"] | {"known_hosts": os.devnull}, None, options["scheduler_options"])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"hosts": HOST}, "pass a list"),
        ({"hosts": ["-V"]}, "not a host"),
        ({"connect_options": {"password": "x"}}, "use a key"),
        ({"connect_options": [{}, {}]}, "one for each host"),
    ],
)
def test_invalid_arguments_have_helpful_errors(options: Options, arguments: Options, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        SSHCluster(**{"hosts": [HOST], **options, **arguments})


@pytest.mark.linux_only
@pytest.mark.parametrize(
    ("own_variables", "imported"),
    [({}, {"colorsys"}), ({"STARLING_IMPORTS": "sched"}, {"sched"}), ({"OMP_NUM_THREADS": "2"}, set())],
)
def test_a_node_imports_the_clients_modules_unless_it_has_own_variables(
    options: Options, monkeypatch: pytest.MonkeyPatch, own_variables: dict[str, str], imported: set[str]
) -> None:
    monkeypatch.setenv("STARLING_IMPORTS", "colorsys")
    options = options | {"worker_options": options["worker_options"] | {"env": own_variables}}
    with SSHCluster([HOST] * 2, **options) as cluster, Client(cluster, set_as_default=False) as client:
        assert client.submit(lambda: {"colorsys", "sched"} & sys.modules.keys()).result() == imported
