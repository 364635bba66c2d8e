"""Task prefetching: the shared memory queue from which a slot takes its next tasks. The node's side is
`crates/pyhost/src/prefetch.rs`."""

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

_SPAN: Final = struct.Struct("<II")
"""The start and end offsets of a task's frames in the shared memory."""
_SPAN_BYTES: Final = _SPAN.size
_FIRST_FRAME: Final = wire.ONE_PIECE_FRAME
_CALL_AT: Final = _FIRST_FRAME.size
_OUTPUT_HEADER: Final = struct.Struct("<iI")
"""The header of an output written back to the shared memory: its length, bitwise inverted, and its CRC-32."""
_BODY_AT: Final = wire.HEADER.size
_PLAIN_RETURN: Final = wire.HEADER.pack(0, wire.RETURN, 0, 0, 0)[4:8]
"""The kind, descriptor count and flags of a frame whose body may be written back to the shared memory."""

ReceivedCall: TypeAlias = tuple[int, Received, list[Received]]
"""A task that came from the node: its number, its call and its inputs."""
Run: TypeAlias = Callable[[int, Received, list[Received]], tuple[bytes, int]]
"""Runs a :data:`ReceivedCall`. Returns the completion frame and its descriptor."""


class PrefetchBuffer:
    """Shared memory that holds queued tasks, and a pipe with one span (an offset range) per task. Whoever reads a
    span owns the task, which lets the node revoke it."""

    def __init__(self, memory: int, spans: int) -> None:
        self._memory = mmap.mmap(memory, 0)
        os.close(memory)
        # The pipe is non-blocking for the node, and must be for us too.
        self.spans = io.FileIO(spans)

    def serve(self, run: Run, send: Callable[[bytes, int], None], should_continue: Callable[[], bool]) -> None:
        """Runs prefetched tasks while there are any and `should_continue()` is true. The node may have revoked them
        all."""
        memory, take = self._memory, self.spans.read
        span = take(_SPAN_BYTES)
        while span:
            start, end = _SPAN.unpack(span)
            _, kind, _, flags, number, pieces, _ = _FIRST_FRAME.unpack_from(memory, start)
            if kind == wire.RUN and pieces == 1:
                frame, descriptor = run(number, memory[start + _CALL_AT : end], [])
            else:
                frame, descriptor = run(*_call_of(memory[start:end]))
            # The node sends no task over the socket until it sees this completion, so the socket need not be polled.
            span = take(_SPAN_BYTES) if should_continue() else b""
            # Only the last task's completion must wake the node. Writing the others to shared memory saves a system
            # call.
            if span and flags == wire.QUIET and len(frame) <= end - start and frame[4:8] == _PLAIN_RETURN:
                body = frame[_BODY_AT:]
                record = _OUTPUT_HEADER.pack(~len(body), zlib.crc32(body)) + body
                memory[start : start + len(record)] = record
            else:
                send(frame, descriptor)


def _call_of(message: bytes) -> ReceivedCall:
    *frames, run = wire.frames_of(message)
    return run.number, Value(run.body), [value for frame in frames for value in wire.inputs_of(frame)]
