"""The tasks that a node gives a slot ahead. The node's side is `crates/pyhost/src/prefetch.rs`."""

from __future__ import annotations

import io
import mmap
import os
import struct
import zlib
from collections.abc import Callable
from typing import Final, TypeAlias

from starling._protocol import wire
from starling._protocol.wire import Received, Value

_TICKET: Final = struct.Struct("<II")
"""The beginning and the end of a task's frames in the memory."""
_TICKET_BYTES: Final = _TICKET.size
_FIRST_FRAME: Final = wire.ONE_PIECE_FRAME
_CALL_AT: Final = _FIRST_FRAME.size
_ANSWER: Final = struct.Struct("<iI")
"""What goes before an output in the memory: its length with the bits inverted, and its CRC-32."""
_BODY_AT: Final = wire.HEADER.size
_PLAIN_RETURN: Final = wire.HEADER.pack(0, wire.RETURN, 0, 0, 0)[4:8]
"""The kind, the number of descriptors and the flags of a frame whose body may be left in the memory."""

Call: TypeAlias = tuple[int, Received, list[Received]]
"""A task that came from the node: its number, its call and its inputs."""
Run: TypeAlias = Callable[[int, Received, list[Received]], tuple[bytes, int]]
"""Runs such a task. Returns the frame that reports its end, and the frame's descriptor."""


class PrefetchBuffer:
    """A memory with tasks, and a pipe with a ticket for each. The node may take tickets back."""

    def __init__(self, memory: int, tickets: int) -> None:
        self._memory = mmap.mmap(memory, 0)
        os.close(memory)
        # The node does not wait for this pipe, and neither may we.
        self.tickets = io.FileIO(tickets)

    def serve(self, run: Run, send: Callable[[bytes, int], None], goes_on: Callable[[], bool]) -> None:
        """Runs tasks as long as there are some and `goes_on` is true. The node may have taken all back."""
        memory, take = self._memory, self.tickets.read
        ticket = take(_TICKET_BYTES)
        while ticket:
            start, end = _TICKET.unpack(ticket)
            _, kind, _, flags, number, pieces, _ = _FIRST_FRAME.unpack_from(memory, start)
            if kind == wire.RUN and pieces == 1:
                frame, descriptor = run(number, memory[start + _CALL_AT : end], [])
            else:
                frame, descriptor = run(*_call_of(memory[start:end]))
            # Before the node hears of this end, it sends no task by the connection. So that needs no look.
            ticket = take(_TICKET_BYTES) if goes_on() else b""
            # The end of the last task wakes the node. An output in the memory saves a system call.
            if ticket and flags == wire.QUIET and len(frame) <= end - start and frame[4:8] == _PLAIN_RETURN:
                body = frame[_BODY_AT:]
                answer = _ANSWER.pack(~len(body), zlib.crc32(body)) + body
                memory[start : start + len(answer)] = answer
            else:
                send(frame, descriptor)


def _call_of(message: bytes) -> Call:
    *frames, run = wire.frames_of(message)
    return run.number, Value(run.body), [value for frame in frames for value in wire.inputs_of(frame)]
