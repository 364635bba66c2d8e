"""The framing protocol on the Unix socket between a Python process and its host: a worker's node, or a client's
`starling client` subprocess.

`docs/internals/python.md` describes the protocol. The Rust side is `crates/pyhost/src/frame.rs`.
"""

from __future__ import annotations

import array
import contextlib
import errno
import itertools
import mmap
import os
import queue
import socket
import struct
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

from starling import _os
from starling._protocol import memfd, oom

PROTOCOL: Final = 4

# Both ways.
HELLO: Final = 1
# From a client to its host.
SUBMIT: Final = 2
SCATTER: Final = 3
FETCH: Final = 4
RELEASE: Final = 5
CANCEL: Final = 6
ASK: Final = 7
QUERY: Final = 12
SUBMIT_ALL: Final = 13
RUN_ON: Final = 15
ORDER: Final = 27
LET_CALLS_FINISH: Final = 50
LET_WRITES_FINISH: Final = 51
# From the host to a client.
VALUE: Final = 8
ENDED: Final = 9
FAILED: Final = 10
ANSWER: Final = 11
VALUES: Final = 14
# From a node to a slot.
INPUT: Final = 16
SET_UP: Final = 52
RUN: Final = 17
AHEAD: Final = 18
PREFETCH: Final = 24
INPUTS: Final = 25
LIFELINE: Final = 26
ALLOCATOR: Final = 28
LOANS: Final = 29
KERNELS: Final = 30
EVENTS: Final = 32
UNPIN: Final = 41
WARNING: Final = 48
PRIORITY: Final = 49
# From a client to its host, and from a node to the process of an actor.
INVOKE: Final = 40
# From a slot to its node.
RETURN: Final = 19
RAISED: Final = 20
WAITS: Final = 21
GOES_ON: Final = 22
STEP: Final = 31
# From a node to a slot, and both ways on the socket that it brings.
PROFILE: Final = 23

SILENT: Final = 1
"""The SUBMIT flag that suppresses the completion message."""
PARTS: Final = 2
"""The flag of a RETURN whose value has several parts, for different tasks."""
QUIET: Final = 4
"""The flag on a task's first frame in the prefetch buffer that allows writing the output back to that buffer."""
NOT_FOR_TASKS: Final = 8
"""The WAITS flag for blocking on something other than tasks, such as a lock."""
KEEPS_PROCESS: Final = 16
"""The flag of a WAITS during which no other task may begin in this process."""
SECEDES: Final = 32
"""The WAITS and GOES_ON flag for a task that has seceded, and so keeps running."""
FOR_STORE: Final = 64
"""Beside `SECEDES`: the task waits for an object store, and takes turns with the other tasks of its process."""
OUTDATED_FORK: Final = 128
"""The RETURN and RAISED flag with which a forked process asks to be replaced, unless it has run a task."""
NOT_REPEATED: Final = 256
"""The RETURN flag of a call of `Client.run` that other processes must not repeat."""
NO_DEPENDENTS: Final = 512
"""The RETURN flag of a call of `Client.run` that has set nothing up, so that tasks run even if a repetition fails."""
SEQUENTIAL: Final = 1024
"""The RETURN and RAISED flag of an actor's call that has run on the actor's thread, after the earlier ones there."""

HEADER: Final = struct.Struct("<IBBHQ")
_HEADER_BYTES: Final = HEADER.size
BODY_MAX: Final = 32 * 1024 * 1024
"""The largest body of a frame in bytes."""
_LONG_BODY: Final = 2
"""A sentinel in the descriptor count: the body exceeds `BODY_MAX`, because `ulimit -f` ruled out shared memory."""
_LONG_BODY_MAX: Final = 2**32 - 1
SHARED_MIN: Final = 256 * 1024
"""From this size on, a value goes through shared memory and not through the socket."""
_ONE_PIECE: Final = struct.Struct("<IQ")
"""The prefix of a single-buffer value: the count, 1, and the buffer's length."""
_ONE_PIECE_BYTES: Final = _ONE_PIECE.size
ONE_PIECE_FRAME: Final = struct.Struct(HEADER.format + _ONE_PIECE.format[1:])
"""The frame header followed by the prefix of a single-buffer value."""
INPUT_ID_MIN: Final = 2**63
"""From this value on, the number of an INPUT identifies its value, and not the task."""
IN_BODY: Final = 2**64 - 1
"""A sentinel in place of a shared memory offset: the buffer is inline in the frame's body."""
_ALIGNMENT: Final = 64
_READ_BYTES: Final = 256 * 1024
_MAPPINGS_MAX: Final = 16 * 1024
"""Linux allows a process 65,530 mappings by default."""
_QUEUED_MAX: Final = 64 * 1024 * 1024
_DESCRIPTOR_BYTES: Final = 1024 * 1024
"""The weight of a queued file descriptor against `_QUEUED_MAX`, which bounds their number."""
_IOV_MAX: Final = 512
_RELEASED_MAX: Final = 64 * 1024
"""The maximum number of tasks in one RELEASE."""
_RELEASE_INTERVAL: Final = 0.002
"""The time in seconds for which releases are batched after one was written."""
_ATOMIC_BYTES_MAX: Final = 2048
"""A Unix socket accepts a write of up to this size atomically, even with the smallest buffer."""
_DESCRIPTORS_SPACE: Final = socket.CMSG_SPACE(16 * 4)
_NONBLOCKING_FLAGS: Final = int(socket.MSG_DONTWAIT) | _os.SEND_FLAGS

Buffer: TypeAlias = bytes | bytearray | memoryview
_Share: TypeAlias = Callable[[Sequence[Buffer]], tuple[Sequence[int], int]]


class ReceivedFrame(NamedTuple):
    """A received frame. The consumer must close the descriptor, which is -1 if there is none."""

    kind: int
    flags: int
    number: int
    body: bytes
    descriptor: int


class ProtocolError(Exception):
    """The other process does not speak this protocol."""


class Connection:
    """One end of a socket. Frames are queued by any thread, and written by one thread at a time."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        # `close` leaves the descriptor to other threads. Collecting an open socket would issue a `ResourceWarning`.
        weakref.finalize(self, sock.close).atexit = False
        self._chunk = memoryview(bytearray(_READ_BYTES))
        self._received = bytearray()
        self._descriptors: deque[int] = deque()
        self._queue: deque[tuple[bytes, int]] = deque()
        self._queued_bytes = 0
        self._released: deque[int] = deque()
        self._writing = threading.Lock()
        self._wake: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._polls_releases = False
        self.has_waited = False
        """Set after waiting for the peer. The next frame is probably alone, so it is written without batching."""
        self._drained: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._is_over = False
        self._writer: threading.Thread | None = None

    def put(self, kind: int, number: int, body: bytes = b"", descriptor: int = -1, flags: int = 0) -> None:
        """Queues a frame, and with it the descriptor, which is closed once it is sent. Takes no lock, since finalizers
        call it."""
        if len(body) > BODY_MAX:
            raise _too_long(len(body))
        frame = HEADER.pack(len(body), kind, descriptor >= 0, flags, number) + body
        self._queued_bytes += len(frame)
        self._queue.append((frame, descriptor))

    def start_writer(self) -> None:
        """Starts a thread that writes the queue whenever :meth:`wake` is called. Ctrl-C interrupts only the main
        thread, so it cannot truncate a frame."""
        if self._writer is None:
            self._writer = threading.Thread(target=self._write, name="starling-writer", daemon=True)
            self._writer.start()

    def wake(self) -> None:
        """Wakes the writer thread."""
        # A flag beside the queue could be left set by Ctrl-C.
        if self._wake.empty():
            self._wake.put(True)

    def post(self, kind: int, number: int, body: bytes = b"", flags: int = 0) -> None:
        """Queues a frame, and wakes the writer. It never blocks."""
        self.put(kind, number, body, flags=flags)
        self.wake()

    def release(self, number: int) -> None:
        """Queues a RELEASE, to be batched into one frame with later releases."""
        self._released.append(number)
        if not self._polls_releases:
            self.wake()

    def send(self, frame: bytes, descriptor: int = -1) -> None:
        """Queues an encoded frame, and wakes the writer. Blocks while the queue is full (backpressure)."""
        if self.has_waited:
            self.has_waited = False
            if descriptor < 0 and _os.CAN_SEND_WITHOUT_WAITING and self._try_to_write(frame):
                return
        self._queued_bytes += len(frame) if descriptor < 0 else len(frame) + _DESCRIPTOR_BYTES
        self._queue.append((frame, descriptor))
        self.wake()
        while self._queued_bytes > _QUEUED_MAX and not self._is_over:
            self._wait_for_writer()

    def wait_until_written(self) -> None:
        """Waits until the writer thread has written the queue."""
        while (self._queue or self._released or self._writing.locked()) and not self._is_over:
            self._wait_for_writer()

    def _wait_for_writer(self) -> None:
        """Waits a moment, or until the writer thread has written the queue. Ctrl-C could leave an event locked."""
        self.wake()
        with contextlib.suppress(queue.Empty):
            self._drained.get(timeout=_RELEASE_INTERVAL)

    def _try_to_write(self, frame: bytes) -> bool:
        """Writes a small frame on this thread, unless it would wait or overtake others."""
        if len(frame) > _ATOMIC_BYTES_MAX or self._queue or self._writing.locked():
            return False
        try:
            with self._writing:
                return self._socket.send(frame, _NONBLOCKING_FLAGS) > 0
        except OSError as error:
            # An error without an `errno` was raised by one of the program's signal handlers.
            if error.errno is None:
                raise
            return False

    def _wait_for_frames(self) -> bool:
        """False once the connection is closed."""
        if self._polls_releases:
            with contextlib.suppress(queue.Empty):
                return self._wake.get(timeout=_RELEASE_INTERVAL)
            self._polls_releases = False
        return bool(self._released) or self._wake.get()

    def _write(self) -> None:
        try:
            while self._wait_for_frames():
                self._polls_releases = bool(self._released)
                self.flush()
                if self._drained.empty():
                    self._drained.put(True)
        except OSError:
            # The reader sees the error too, and reports it.
            self._queue.clear()
        finally:
            self._is_over = True

    def write(self, frame: bytes, descriptor: int) -> None:
        """Writes an encoded frame on this thread, after any queued frames."""
        if self._queue or descriptor >= 0:
            self._queue.append((frame, descriptor))
            return self.flush()
        with self._writing:
            self._socket.sendall(frame, _os.SEND_FLAGS)

    def flush(self) -> None:
        """Writes the queue on this thread."""
        with self._writing:
            while self._queue or self._released:
                if self._released:
                    first, *others = [self._released.popleft() for _ in range(min(len(self._released), _RELEASED_MAX))]
                    self.put(RELEASE, first, pack_numbers(others))
                data, descriptor = self._queue.popleft()
                if descriptor >= 0:
                    self._send_with(data, descriptor)
                    self._queued_bytes -= _DESCRIPTOR_BYTES
                else:
                    data = self._coalesce(data) if self._queue else data
                    self._socket.sendall(data, _os.SEND_FLAGS)
                self._queued_bytes -= len(data)
            # The count is updated without a lock and may have drifted, so reset it.
            self._queued_bytes = 0

    def _coalesce(self, first: bytes) -> bytes:
        """Coalesces this frame with the following queued ones. It stops at a frame with a descriptor, which must be
        sent with that frame's first byte."""
        batch, size, waiting = [first], len(first), self._queue
        while waiting and size < _READ_BYTES and waiting[0][1] < 0:
            frame = waiting.popleft()[0]
            batch.append(frame)
            size += len(frame)
        return b"".join(batch)

    def _send_with(self, data: bytes, descriptor: int) -> None:
        try:
            rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [descriptor]))
            while (sent := self._try_to_send(data, rights)) is None:
                time.sleep(0.001)
        finally:
            os.close(descriptor)
        self._socket.sendall(memoryview(data)[sent:], _os.SEND_FLAGS)

    def _try_to_send(self, data: bytes, rights: tuple[int, int, array.array[int]]) -> int | None:
        try:
            return self._socket.sendmsg([data], [rights], _os.SEND_FLAGS)
        except OSError as error:
            if error.errno in _os.DESCRIPTOR_RETRY_ERRNOS:
                return None
            raise

    def receive(self) -> list[ReceivedFrame] | None:
        """Waits for frames. `None` at the end of the connection."""
        while True:
            try:
                count, ancillary, _, _ = self._socket.recvmsg_into(
                    (self._chunk,), _DESCRIPTORS_SPACE, _os.RECEIVE_FLAGS
                )
            except OSError as error:
                if error.errno in (errno.ECONNRESET, errno.EBADF, errno.ENOTCONN):
                    return None
                raise
            for level, kind, content in ancillary:
                if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                    received = array.array("i")
                    received.frombytes(content[: len(content) - len(content) % received.itemsize])
                    _os.close_on_exec(received)
                    self._descriptors.extend(received)
            if not count:
                return None
            self._received += self._chunk[:count]
            if _has_frame(self._received):
                frames, end = _parse_frames(bytes(self._received), self._descriptors)
                del self._received[:end]
                return frames

    def close(self) -> None:
        """Ends the connection for both sides. Frames that were not written are lost."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._wake.put(False)

    def forget(self) -> None:
        """Closes only this process's copy of the socket."""
        self._socket.close()

    def forget_after_write(self) -> None:
        """Like :meth:`forget`, after :meth:`close`, while other threads may still be writing."""
        with self._writing:
            self.forget()

    def fileno(self) -> int:
        return self._socket.fileno()


def pack_numbers(numbers: Sequence[int]) -> bytes:
    """Packs the numbers as little-endian 64-bit integers."""
    return struct.pack(f"<{len(numbers)}Q", *numbers)


def numbers_of(packed: bytes) -> tuple[int, ...]:
    """The inverse of :func:`pack_numbers`."""
    return struct.unpack(f"<{len(packed) // 8}Q", packed)


def split(body: bytes) -> list[bytes]:
    """Splits an inline value into its read-only buffers."""
    (count,) = struct.unpack_from("<I", body)
    ranges = itertools.accumulate(struct.unpack_from(f"<{count}Q", body, 4), initial=4 + 8 * count)
    return [body[start:end] for start, end in itertools.pairwise(ranges)]


def inputs_of(frame: ReceivedFrame) -> Sequence[Received]:
    """The values of an INPUT or INPUTS."""
    return split(frame.body) if frame.kind == INPUTS else [Value(frame.body, frame.descriptor, frame.number)]


def frames_of(data: bytes) -> list[ReceivedFrame]:
    """Parses data that consists of complete frames without descriptors."""
    return _parse_frames(data, deque())[0]


def _has_frame(data: bytearray) -> bool:
    """True if the first frame is complete, or its header already shows that it is oversized."""
    if len(data) < _HEADER_BYTES:
        return False
    length, _, descriptors, _, _ = HEADER.unpack_from(data)
    return bool(_HEADER_BYTES + length <= len(data) or (length > BODY_MAX and descriptors != _LONG_BODY))


def _parse_frames(data: bytes, descriptors: deque[int]) -> tuple[list[ReceivedFrame], int]:
    """Parses the complete frames at the start of the data. Also returns the offset where they end."""
    frames: list[ReceivedFrame] = []
    at, end = 0, len(data)
    while (body := at + _HEADER_BYTES) <= end:
        length, kind, has_descriptor, flags, number = HEADER.unpack_from(data, at)
        if has_descriptor == _LONG_BODY:
            has_descriptor = 0
        elif length > BODY_MAX:
            raise ProtocolError(f"a message of {length} bytes came, and the limit is {BODY_MAX}")
        if body + length > end:
            break
        if has_descriptor and not descriptors:
            raise ProtocolError("received a message without its shared memory descriptor")
        at = body + length
        fields = kind, flags, number, data[body:at], descriptors.popleft() if has_descriptor else -1
        # Twice as fast as `ReceivedFrame(*fields)`.
        frames.append(tuple.__new__(ReceivedFrame, fields))
    return frames, at


def nbytes(pieces: Iterable[Buffer]) -> int:
    """The total size of the buffers in bytes."""
    return sum(map(len, pieces))


def share(pieces: Sequence[Buffer]) -> tuple[Sequence[int], int]:
    """Writes the buffers to sealed shared memory. Returns their offsets and the file descriptor."""
    oom.check_room(nbytes(pieces))
    descriptor = memfd.create()
    try:
        memfd.allocate_huge_pages(descriptor, nbytes(pieces))
        write_aligned(descriptor, pieces)
        _os.seal(descriptor)
    except BaseException:
        os.close(descriptor)
        raise
    return aligned_offsets(pieces)[:-1], descriptor


def aligned_offsets(pieces: Sequence[Buffer]) -> list[int]:
    """The offsets at which :func:`write_aligned` puts the buffers, followed by the end offset."""
    return list(itertools.accumulate((length + -length % _ALIGNMENT for length in map(len, pieces)), initial=0))


def write_aligned(descriptor: int, pieces: Sequence[Buffer]) -> None:
    """Writes the buffers to a newly opened file, with alignment padding."""
    batch: list[Buffer] = []
    for piece in pieces:
        batch.append(piece)
        if gap := -len(piece) % _ALIGNMENT:
            batch.append(bytes(gap))
        if len(batch) >= _IOV_MAX:
            _write_all(descriptor, batch)
            batch = []
    _write_all(descriptor, batch)


def encode(pieces: Sequence[Buffer], share: _Share = share) -> tuple[bytes, int]:
    """Encodes a value for a frame's body. Also returns the descriptor of its shared memory, or -1."""
    if len(pieces) == 1 and (length := len(pieces[0])) < SHARED_MIN:
        return _ONE_PIECE.pack(1, length) + pieces[0], -1
    lengths = list(map(len, pieces))
    head = struct.pack(f"<I{len(pieces)}Q", len(pieces), *lengths)
    if sum(lengths) < SHARED_MIN:
        return b"".join([head, *pieces]), -1
    try:
        offsets, descriptor = share(pieces)
    except OSError as error:
        if error.errno != errno.EFBIG:
            raise
        if sum(lengths) > _LONG_BODY_MAX - BODY_MAX:
            advice = "raise the limit on the size of files (ulimit -f), or split the value"
            raise ValueError(f"a value of {sum(lengths)} bytes does not fit into shared memory: {advice}") from None
        return b"".join([head, *pieces]), -1
    inline = (piece for piece, offset in zip(pieces, offsets, strict=True) if offset == IN_BODY)
    return b"".join([head, pack_numbers(offsets), *inline]), descriptor


def value_frame(
    kind: int, number: int, pieces: Sequence[Buffer], flags: int = 0, before: bytes = b"", share: _Share = share
) -> tuple[bytes, int]:
    """A frame whose body is `before` and a value, and the descriptor of the value's shared memory, or -1."""
    if len(pieces) == 1 and (length := len(pieces[0])) < SHARED_MIN and not before:
        return ONE_PIECE_FRAME.pack(_ONE_PIECE_BYTES + length, kind, 0, flags, number, 1, length) + pieces[0], -1
    block, descriptor = encode(pieces, share)
    length = len(before) + len(block)
    if length > BODY_MAX:
        if descriptor >= 0 or len(before) > BODY_MAX:
            raise _too_long(length)
        return b"".join([HEADER.pack(length, kind, _LONG_BODY, flags, number), before, block]), -1
    return HEADER.pack(length, kind, descriptor >= 0, flags, number) + before + block, descriptor


def encode_frame(frame: ReceivedFrame) -> bytes:
    """A received frame, for forwarding together with its descriptor."""
    descriptors = _LONG_BODY if len(frame.body) > BODY_MAX else frame.descriptor >= 0
    return HEADER.pack(len(frame.body), frame.kind, descriptors, frame.flags, frame.number) + frame.body


def with_flag(frame: bytes, flag: int) -> bytes:
    """Adds a flag to an encoded frame."""
    length, kind, descriptors, flags, number = HEADER.unpack_from(frame)
    return HEADER.pack(length, kind, descriptors, flags | flag, number) + frame[_HEADER_BYTES:]


def forwarding_frame(kind: int, number: int, value: Received) -> tuple[bytes, int]:
    """Like :func:`value_frame` for a received value, whose shared memory is not copied while it has a descriptor."""
    if isinstance(value, bytes) or value._attached is not None:
        return value_frame(kind, number, pieces_of(value))
    body, descriptor = value.block()
    return encode_frame(ReceivedFrame(kind, 0, number, body, descriptor)), descriptor


def _too_long(length: int) -> ValueError:
    return ValueError(f"a message of {length} bytes is too long: the limit is {BODY_MAX}")


def _write_all(descriptor: int, pieces: list[Buffer]) -> None:
    rest = [memoryview(piece) for piece in pieces if len(piece)]
    while rest:
        written = _os.write_some(descriptor, rest)
        while rest and written >= len(rest[0]):
            written -= len(rest.pop(0))
        if written:
            rest[0] = rest[0][written:]


_mappings: weakref.WeakSet[object] = weakref.WeakSet()


class _DescriptorCloser:
    """Closes a descriptor when collected. It is separate so that the many values without one need no finalizer."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def __del__(self) -> None:
        os.close(self._descriptor)


class Value:
    """A received value. Its shared memory, if any, is released with this object."""

    __slots__ = ("_attached", "_body", "_closer", "_descriptor", "number")

    def __init__(self, body: bytes, descriptor: int = -1, number: int = 0) -> None:
        self._body, self._descriptor = body, descriptor
        self.number = number
        """For an input, the number of its frame."""
        self._closer = _DescriptorCloser(descriptor) if descriptor >= 0 else None
        self._attached: list[Buffer] | None = None

    @property
    def is_empty(self) -> bool:
        """True if the value has no buffers."""
        return len(self._body) == 4

    def attach(self) -> None:
        """Maps the shared memory now, and closes its descriptor. :meth:`pieces` then always returns the same
        buffers."""
        if self._descriptor >= 0:
            self._attached, self._descriptor, self._closer = self.pieces(), -1, None

    def peek(self, index: int) -> int | None:
        """One byte of the first buffer, usually without a copy. `None` if there are no buffers."""
        if self._descriptor >= 0 or self._attached is not None:
            return self.pieces()[0][index]
        body = self._body
        count = 1 if body.startswith(b"\1\0\0\0") else int.from_bytes(body[:4], "little")
        return body[4 + 8 * count + index] if count else None

    def block(self) -> tuple[bytes, int]:
        """The encoded value, for forwarding in another frame. The caller owns the returned descriptor."""
        return self._body, -1 if self._descriptor < 0 else os.dup(self._descriptor)

    def pieces(self) -> list[Buffer]:
        """The value's buffers. All but the first are writable, and private to the caller."""
        if self._attached is not None:
            return self._attached
        body = self._body
        rest = len(body) - _ONE_PIECE_BYTES
        if rest >= 0 and _ONE_PIECE.unpack_from(body) == (1, rest):
            return [body[_ONE_PIECE_BYTES:]]
        if len(body) < 4:
            raise ProtocolError("received a value without its buffer count")
        (count,) = struct.unpack_from("<I", body)
        is_shared = self._descriptor >= 0
        at = 4 + (16 if is_shared else 8) * count
        if len(body) < at:
            raise ProtocolError("received a value without its buffer lengths")
        lengths = struct.unpack_from(f"<{count}Q", body, 4)
        offsets = struct.unpack_from(f"<{count}Q", body, 4 + 8 * count) if is_shared else (IN_BODY,) * count
        ranges = list(zip(offsets, lengths, strict=True))
        shared = iter(_attach(self._descriptor, [span for span in ranges if span[0] != IN_BODY]))
        pieces: list[Buffer] = []
        for offset, length in ranges:
            if offset != IN_BODY:
                pieces.append(next(shared))
                continue
            piece = body[at : at + length]
            pieces.append(bytearray(piece) if pieces else piece)
            at += length
        if at != len(body):
            raise ProtocolError("received a value whose buffer lengths do not match its size")
        return pieces


Received: TypeAlias = bytes | Value
"""A :class:`Value`, or the single buffer of a small value."""


def pieces_of(value: Received) -> list[Buffer]:
    """Like :meth:`Value.pieces`."""
    return [value] if isinstance(value, bytes) else value.pieces()


def _attach(descriptor: int, ranges: Sequence[tuple[int, int]]) -> list[memoryview]:
    """Maps the shared memory copy-on-write, and returns the buffers at these `(offset, length)` ranges."""
    if not ranges:
        return []
    start = min(offset for offset, _ in ranges) // mmap.ALLOCATIONGRANULARITY * mmap.ALLOCATIONGRANULARITY
    size = max(offset + length for offset, length in ranges) - start
    if start + size > os.fstat(descriptor).st_size:
        raise ProtocolError("a value came with less shared memory than it needs")
    if size == 0 or len(_mappings) >= _MAPPINGS_MAX:
        memory, at = memoryview(bytearray(size)), 0
        while at < size:
            at += os.preadv(descriptor, [memory[at : at + _os.IO_BYTES_MAX]], start + at)
    else:
        memory = memfd.map_privately(descriptor, size, start)
        _mappings.add(memory.obj)
    return [memory[offset - start : offset - start + length] for offset, length in ranges]
