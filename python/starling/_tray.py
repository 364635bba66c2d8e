"""The tasks that a node gives a slot ahead. The node's side is `pyhost/src/tray.rs`."""

from __future__ import annotations

import io
import mmap
import os
import struct
from typing import Final, TypeAlias

from starling import _wire
from starling._wire import Received, Value

_TICKET: Final = struct.Struct("<II")
"""The beginning and the end of a task's frames in the memory."""
_TICKET_BYTES: Final = _TICKET.size
_CALL_AT: Final = _wire.ONE_PIECE_FRAME.size

Call: TypeAlias = tuple[int, Received, list[Received]]
"""A task that came from the node: its number, its call and its inputs."""


class Tray:
    """A memory with tasks, and a pipe with a ticket for each. The node may take tickets back."""

    def __init__(self, memory: int, tickets: int) -> None:
        self._memory = mmap.mmap(memory, 0, prot=mmap.PROT_READ)
        os.close(memory)
        # The node does not wait for this pipe, and neither may we.
        self.tickets = io.FileIO(tickets)

    def take(self) -> Call | None:
        """The next task, if there is one."""
        ticket = self.tickets.read(_TICKET_BYTES)
        if not ticket:
            return None
        start, end = _TICKET.unpack(ticket)
        _, kind, _, _, number, pieces, _ = _wire.ONE_PIECE_FRAME.unpack_from(self._memory, start)
        if kind == _wire.RUN and pieces == 1:
            return number, self._memory[start + _CALL_AT : end], []
        *frames, run = _wire.frames_of(self._memory[start:end])
        return number, Value(run.body), [value for frame in frames for value in _wire.inputs_of(frame)]
