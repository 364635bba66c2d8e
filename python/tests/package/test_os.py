"""Platform-specific code. These tests run with and without `STARLING_PORTABLE=1`."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from nodes import Nodes
from waiting import TIMEOUT_SECONDS, until

from starling import Client, _os
from starling._protocol import wire
from starling._worker import events

pytestmark = pytest.mark.own_cluster

PACKAGE = Path(__file__).parents[2]
WITHOUT_LINUX = """
import os, select, socket, time
del os.sched_getaffinity, os.pipe2, select.POLLRDHUP, select.epoll, time.CLOCK_BOOTTIME
del socket.MSG_NOSIGNAL, socket.MSG_CMSG_CLOEXEC
"""


def open_files(process: int) -> set[str]:
    names = set()
    for link in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            names.add(os.readlink(link))
    return names


def test_the_switch_decides_whether_node_and_task_use_memfd(client: Client) -> None:
    def has_memfd(_: bytes) -> list[bool]:
        return ["memfd:starling" in Path(f"/proc/{pid}/maps").read_text() for pid in (os.getpid(), os.getppid())]

    expected = os.environ.get("STARLING_PORTABLE") != "1"
    assert client.submit(has_memfd, client.submit(bytes, 1 << 20)).result(TIMEOUT_SECONDS) == [expected, expected]


@pytest.mark.slow
def test_a_portable_cluster_uses_no_linux_only_api(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_LINUX)
    script = """
import os, dask.array, starling
with starling.Client(n_workers=2, threads_per_worker=1) as client:
    assert not client.submit(lambda: hasattr(os, "pipe2")).result()
    ones = dask.array.ones((1000, 1000), chunks=500).persist()
    assert (ones + ones.T).compute().sum() == 2_000_000
    client.submit(lambda: starling.get_worker().log_event("topic", "x" * 40_000)).result()
    assert len(client.get_events("topic")) == 1
"""
    environment = {**os.environ, "STARLING_PORTABLE": "1", "PYTHONPATH": f"{tmp_path}{os.pathsep}{PACKAGE}"}
    completed = subprocess.run(
        [sys.executable, "-c", script], env=environment, stderr=subprocess.PIPE, timeout=TIMEOUT_SECONDS
    )
    assert (completed.returncode, b"Traceback" in completed.stderr) == (0, False), completed.stderr.decode()


def test_portable_and_linux_workers_exchange_large_values(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    with nodes.client() as client:
        for name, switch in (("linux", "0"), ("portable", "1")):
            monkeypatch.setenv("STARLING_PORTABLE", switch)
            nodes.start_worker(name)
        value = client.submit(bytes, 1 << 20, workers=["linux"])
        for name in ("portable", "linux"):
            value = client.submit(lambda data: data + b"x", value, workers=[name])
        assert value.result(TIMEOUT_SECONDS) == bytes(1 << 20) + b"xx"


def test_a_node_closes_the_event_socket_of_a_killed_process(nodes: Nodes) -> None:
    def packet_sockets() -> set[str]:
        # The names of abstract sockets contain any bytes.
        rows = re.findall(r"^\w+:(?: \w+){3} (\w+) \w+ +(\d+)", Path("/proc/net/unix").read_text("latin-1"), re.M)
        names = {f"socket:[{inode}]" for kind, inode in rows if int(kind, 16) != socket.SOCK_STREAM}
        return names & open_files(nodes.processes["worker"].pid)

    nodes.start_worker("worker")
    with nodes.client() as client:
        process = client.submit(os.getpid).result(TIMEOUT_SECONDS)
        before = packet_sockets()
        os.kill(process, signal.SIGKILL)
        client.submit(abs, -1).result(TIMEOUT_SECONDS)
        until(lambda: before - packet_sockets())


def test_a_stopped_process_ends_with_its_killed_node(nodes: Nodes) -> None:
    def ignore_hangups() -> int:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        return subprocess.Popen(["sleep", str(2 * TIMEOUT_SECONDS)]).pid

    def has_ended(process: int) -> bool:
        with contextlib.suppress(OSError):
            return ") Z " in Path(f"/proc/{process}/stat").read_text()
        return True

    nodes.start_worker("worker")
    with nodes.client() as client:
        command = client.submit(ignore_hangups).result(TIMEOUT_SECONDS)
        # As the memory guard does.
        os.killpg(os.getpgid(command), signal.SIGSTOP)
        until(lambda: ") T " in Path(f"/proc/{command}/stat").read_text())
        nodes.kill("worker")
        until(lambda: has_ended(command))


def test_a_received_descriptor_is_not_inherited() -> None:
    one, other = _os.stream_pair()
    with one, other:
        wire.Connection(one).write(*wire.value_frame(wire.VALUE, 1, [bytes(wire.SHARED_MIN)]))
        (frame,) = wire.Connection(other).receive() or ()
    assert not os.get_inheritable(frame.descriptor)
    os.close(frame.descriptor)


def test_a_value_too_large_for_one_system_call_is_written_in_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_os, "IS_PORTABLE", True)
    monkeypatch.setattr(_os, "IO_BYTES_MAX", 100_000)
    monkeypatch.setattr(wire, "_MAPPINGS_MAX", 0)
    pieces = [b"first", os.urandom(350_001), b"last"]
    assert wire.Value(*wire.encode(pieces)).pieces() == pieces


@pytest.mark.parametrize(("refusals", "dropped"), [(3, 0), (100, 1)])
def test_an_event_is_retried_after_enobufs(monkeypatch: pytest.MonkeyPatch, refusals: int, dropped: int) -> None:
    monkeypatch.setattr(events, "_TIMEOUT_MS", 10)
    sender = events.EventSocket()
    sender._socket = Mock(send=Mock(side_effect=[OSError(errno.ENOBUFS, "full")] * refusals + [1]))
    sender.log_line("INFO", "text")
    assert sender._dropped == dropped
