"""Intercepts the calls that a client submits."""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable

import pytest

from starling import Client
from starling._protocol import wire
from starling._protocol.wire import ReceivedFrame


def on_submit(client: Client, monkeypatch: pytest.MonkeyPatch, callback: Callable[[bytes], None]) -> None:
    """Calls `callback` with the body of a `SUBMIT` for each call that the client sends from now on."""
    connection = client._session._connection
    send = connection.send

    def intercept(data: bytes, descriptor: int = -1) -> None:
        for frame in wire._parse_frames(data, deque([descriptor]))[0]:
            if frame.kind == wire.SUBMIT:
                callback(frame.body)
            elif frame.kind == wire.SUBMIT_ALL:
                for single in split_submit_all(frame):
                    callback(single.body)
        send(data, descriptor)

    monkeypatch.setattr(connection, "send", intercept)


def split_submit_all(frame: ReceivedFrame) -> list[ReceivedFrame]:
    """A `SUBMIT` for each call of a `SUBMIT_ALL`."""
    options_bytes, count = struct.unpack_from("<II", frame.body)
    at = 8 + options_bytes + 8 * count
    numbers, head, *tails = wire.split(frame.body[at:])
    calls = zip(wire.numbers_of(numbers), tails, strict=True)
    return [
        ReceivedFrame(wire.SUBMIT, 0, task, frame.body[:at] + wire.encode([head + tail])[0], -1) for task, tail in calls
    ]
