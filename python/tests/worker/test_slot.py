"""The worker process protocol, with the test acting as the node."""

from __future__ import annotations

import json
import os
import select
import socket
import struct
import subprocess
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from nodes import PYTHON_PATH
from waiting import until

from starling import get_client, rejoin, secede
from starling._protocol import call_format, memfd, serialization, wire
from starling._protocol.wire import Connection, ReceivedFrame, Value

pytestmark = pytest.mark.slow

TIMEOUT_SECONDS = 60


class Node:
    """The node's ends of the sockets to a process, and of its prefetch buffer."""

    def __init__(self, node_socket: socket.socket, memory: int, spans: int, profiles: socket.socket) -> None:
        self.connection = Connection(node_socket)
        self.memory, self.spans, self.used = memory, spans, 0
        self.profiles = Connection(profiles)

    def run(self, number: int, function: Callable[..., Any], *args: Any) -> None:
        self.connection.put(wire.RUN, number, call(function, *args))
        self.connection.flush()

    def prefetch(self, number: int, function: Callable[..., Any], *args: Any) -> None:
        self.prefetch_frames(frame_of(wire.RUN, number, call(function, *args)))

    def prefetch_frames(self, *messages: bytes) -> None:
        spans = b""
        for message in messages:
            start, self.used = self.used, self.used + len(message)
            os.pwrite(self.memory, message, start)
            spans += struct.pack("<II", start, self.used)
        os.write(self.spans, spans)

    def frames(self) -> Iterator[ReceivedFrame]:
        while frames := self.connection.receive():
            yield from frames

    def running(self) -> set[str]:
        """The names of the functions in a short profile."""
        self.profiles.put(wire.PROFILE, 1, struct.pack("<I", 50))
        self.profiles.flush()
        (response,) = self.profiles.receive() or ()
        table = json.loads(response.body)
        return {table["names"][function] for function, _, _ in table["stacks"]}


def frame_of(kind: int, number: int, body: bytes, flags: int = 0) -> bytes:
    return wire.HEADER.pack(len(body), kind, 0, flags, number) + body


def call(function: Callable[..., Any], *args: Any) -> bytes:
    return wire.encode(call_format.pickle_call(call_format.pickle_function(function), args, {})[0])[0]


@pytest.fixture
def node() -> Iterator[Node]:
    """The node's side of a process that has completed the handshake."""
    (node_socket, worker_socket), (profiles, worker_profiles) = socket.socketpair(), socket.socketpair()
    profiles.settimeout(TIMEOUT_SECONDS)
    memory, (worker_spans, spans) = memfd.create(), os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    os.ftruncate(memory, 256 * 1024)
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    process = subprocess.Popen(
        [sys.executable, "-m", "starling.worker", "--fd", "0"], stdin=worker_socket, env=environment
    )
    worker_socket.close()
    node = Node(node_socket, memory, spans, profiles)
    node.connection.put(wire.HELLO, 0, b'{"finishes_writes": true}')
    node.connection.put(wire.PROFILE, 0, b"", worker_profiles.detach())
    node.connection.put(wire.PREFETCH, 0, b"", os.dup(memory))
    node.connection.put(wire.AHEAD, 0, b"", worker_spans)
    node.connection.flush()
    assert next(node.frames()).kind == wire.HELLO
    yield node
    process.kill()
    process.wait()
    for descriptor in (node_socket.detach(), memory, spans, profiles.detach()):
        os.close(descriptor)


def test_prefetched_tasks_run_in_order(node: Node) -> None:
    for number in (2, 3, 4):
        node.prefetch(number, abs, -number)
    frames = [frame for _, frame in zip(range(3), node.frames(), strict=False)]
    assert [(frame.number, serialization.loads(Value(frame.body).pieces())) for frame in frames] == [
        (2, 2),
        (3, 3),
        (4, 4),
    ]


def test_a_prefetched_task_runs_after_one_sent_earlier_over_the_socket(node: Node, tmp_path: Path) -> None:
    begun, go = tmp_path / "begun", tmp_path / "go"
    node.run(1, pause, begun, go)
    until(begun.exists)
    node.run(2, abs, -2)
    node.prefetch(3, abs, -3)
    go.touch()
    frames = node.frames()
    assert [next(frames).number for _ in range(3)] == [1, 2, 3]


def pause(begun: Path, go: Path) -> None:
    begun.touch()
    until(go.exists)


class FirstInput:
    """Unpickles as the first input of its task."""

    def __reduce__(self) -> tuple[Any, ...]:
        return call_format._input, (0,)


def test_a_prefetched_task_does_not_get_the_inputs_of_another(node: Node) -> None:
    frames = node.frames()
    node.connection.put(wire.RUN, 1, call(abs, -1))
    node.connection.put(wire.INPUT, 2, *wire.encode(serialization.dumps(-20)))
    node.connection.flush()
    assert next(frames).number == 1
    node.prefetch(3, abs, -3)
    # The process would take that task meanwhile.
    select.select([node.connection], [], [], 0.2)
    node.run(2, abs, FirstInput())
    ends = [next(frames) for _ in range(2)]
    assert [(frame.kind, frame.number) for frame in ends] == [(wire.RETURN, 2), (wire.RETURN, 3)]
    assert serialization.loads(Value(ends[0].body).pieces()) == 20


class AllInputs:
    """Unpickles as the three inputs of its task."""

    def __reduce__(self) -> tuple[Any, ...]:
        return call_format._input_list, ([0, 1, 2],)


def test_a_prefetched_task_has_its_inputs_in_order(node: Node) -> None:
    first, second, third = (serialization.dumps(value) for value in (b"a", 2, bytearray(b"c")))
    together = frame_of(wire.INPUTS, 1, wire.encode(first + second)[0])
    alone = frame_of(wire.INPUT, 1, wire.encode(third)[0])
    node.prefetch_frames(together + alone + frame_of(wire.RUN, 1, call(tuple, AllInputs())))
    assert serialization.loads(Value(next(node.frames()).body).pieces()) == (b"a", 2, b"c")


def test_only_small_outputs_of_quiet_tasks_before_others_stay_in_the_prefetch_buffer(node: Node) -> None:
    calls = [call(abs, -1), call(bytes, 500), call(abs, "fails"), call(abs, -4), call(abs, -5)]
    node.prefetch_frames(*(frame_of(wire.RUN, at, body, 0 if at == 3 else wire.QUIET) for at, body in enumerate(calls)))
    frames = node.frames()
    assert [next(frames).number for _ in range(4)] == [1, 2, 3, 4]
    output = wire.encode(serialization.dumps(1))[0]
    assert os.pread(node.memory, 8 + len(output), 0) == struct.pack("<iI", ~len(output), zlib.crc32(output)) + output


def use_the_cluster() -> None:
    get_client()


@pytest.mark.parametrize("run", [Node.run, Node.prefetch])
def test_a_process_with_a_client_ignores_prefetched_tasks(node: Node, run: Callable[..., None]) -> None:
    run(node, 1, use_the_cluster)
    node.prefetch(2, abs, -2)
    frames = node.frames()
    assert [next(frames).kind for _ in range(2)] == [wire.RELEASE, wire.RETURN]
    node.run(3, abs, -3)
    assert next(frames).number == 3


def secede_and_rejoin() -> None:
    secede()
    rejoin()


def test_a_task_that_rejoins_reacquires_its_slot(node: Node) -> None:
    node.run(1, secede_and_rejoin)
    frames = node.frames()
    assert [next(frames).kind for _ in range(4)] == [wire.RELEASE, wire.WAITS, wire.GOES_ON, wire.RETURN]


def count_for_ever() -> None:
    while True:
        pass


@pytest.mark.parametrize("run", [Node.run, Node.prefetch])
def test_a_profile_names_the_function_of_a_running_task(node: Node, run: Callable[..., None]) -> None:
    run(node, 1, count_for_ever)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while "count_for_ever" not in (running := node.running()) and time.monotonic() < deadline:
        pass
    assert "count_for_ever" in running
