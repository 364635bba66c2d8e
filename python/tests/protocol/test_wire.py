"""The framing protocol, and values in shared memory."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from starling._protocol import memfd, serialization, wire
from starling._protocol.wire import Connection, Value


def received(*frames: tuple[int, int, bytes, int]) -> list[wire.ReceivedFrame]:
    one, other = socket.socketpair()
    sender, receiver = Connection(one), Connection(other)
    for frame in frames:
        sender.put(*frame)
    sender.flush()
    sender.close()
    all_frames = []
    while some := receiver.receive():
        all_frames += some
    return all_frames


def round_trip(value: object) -> object:
    return serialization.loads(Value(*wire.encode(serialization.dumps(value))).pieces())


def test_frames_arrive_in_order() -> None:
    frames = received((wire.HELLO, 1, b"one", -1), (wire.ASK, 2, b"", -1))
    assert [frame[:4] for frame in frames] == [(wire.HELLO, 0, 1, b"one"), (wire.ASK, 0, 2, b"")]


def test_releases_share_a_frame_behind_the_frames_before_them() -> None:
    one, other = socket.socketpair()
    sender = Connection(one)
    sender.put(wire.FETCH, 5)
    for number in (5, 6, 7):
        sender.release(number)
    sender.flush()
    frames = [(frame.kind, frame.number, *wire.numbers_of(frame.body)) for frame in Connection(other).receive() or ()]
    assert frames == [(wire.FETCH, 5), (wire.RELEASE, 5, 6, 7)]


def test_a_descriptor_arrives_with_its_frame() -> None:
    frames = received((wire.HELLO, 1, b"", -1), (wire.VALUE, 2, b"", memfd.create()), (wire.ASK, 3, b"", -1))
    assert [frame.descriptor >= 0 for frame in frames] == [False, True, False]


@pytest.mark.parametrize("size", [10, 1 << 20])
def test_an_array_comes_back_writable(size: int) -> None:
    array = round_trip(np.zeros(size))
    assert isinstance(array, np.ndarray)
    assert array.flags.writeable


@pytest.mark.linux_only
def test_shared_memory_cannot_be_changed() -> None:
    _, descriptor = wire.encode([bytes(1 << 20)])
    with pytest.raises(PermissionError):
        os.write(descriptor, b"x")


@pytest.mark.slow
def test_shared_memory_needs_nothing_that_the_python_of_conda_lacks() -> None:
    script = """
import fcntl, os
for module in (os, fcntl):
    for name in dir(module):
        if name.startswith(("memfd", "MFD_", "F_SEAL", "F_ADD_SEALS")):
            delattr(module, name)
from starling._protocol import wire
pieces = [b"a" * 300_000]
assert wire.Value(*wire.encode(pieces)).pieces() == pieces
"""
    subprocess.run([sys.executable, "-c", script], cwd=Path(__file__).parents[2], check=True)


def test_a_frame_that_is_too_long_is_rejected() -> None:
    one, other = socket.socketpair()
    one.sendall(wire.HEADER.pack(wire.BODY_MAX + 1, wire.HELLO, 0, 0, 0))
    with pytest.raises(wire.ProtocolError, match="the limit is"):
        Connection(other).receive()


def test_a_truncated_value_is_rejected() -> None:
    with pytest.raises(wire.ProtocolError):
        Value(struct.pack("<IQ", 1, 100) + b"short").pieces()


def test_buffers_are_read_from_the_body_and_from_any_shared_memory_offset() -> None:
    _, descriptor = wire.encode([bytes(1 << 20), b"far behind"])
    body = struct.pack("<I4Q", 2, 4, 6, 2**64 - 1, (1 << 20) + 4) + b"head"
    assert Value(body, descriptor).pieces() == [b"head", b"behind"]


def test_a_buffer_beyond_the_end_of_its_shared_memory_is_rejected() -> None:
    _, descriptor = wire.encode([bytes(1 << 20)])
    with pytest.raises(wire.ProtocolError, match="less shared memory"):
        Value(struct.pack("<I2Q", 1, 1 << 20, 1), descriptor).pieces()
