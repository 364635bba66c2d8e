"""The calls that a client sends."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import pytest
from standin import one_by_one

from starling import Client
from starling._protocol import wire


def on_submit(client: Client, monkeypatch: pytest.MonkeyPatch, note: Callable[[bytes], None]) -> None:
    """Calls `note` with the body of a `SUBMIT` for each call that the client sends from now on."""
    connection = client._session._connection
    send = connection.send

    def listen(data: bytes, descriptor: int = -1) -> None:
        for frame in wire._frames(data, deque([descriptor]))[0]:
            if frame.kind == wire.SUBMIT:
                note(frame.body)
            elif frame.kind == wire.SUBMIT_ALL:
                for single in one_by_one(frame):
                    note(single.body)
        send(data, descriptor)

    monkeypatch.setattr(connection, "send", listen)
