"""The requests of the direct readers and writers. A task sends several at once, and holds no slot while it waits.

Other tasks of the process may run during any wait, so a caller holds no lock, or else uses `keeping_slot`.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
import os
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.decline import Declined, StoreFailed
from starling._core import task_context
from starling._dask_compat import remote_access, remote_netcdf
from starling._dask_compat.remote_access import RemoteAccess
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._worker.stalled_requests.hedging import hedged
from starling._worker.store_waits import depth, limits, waiting
from starling._worker.store_waits.gates import GateGroup
from starling._worker.store_waits.requests import limited, run_call
from starling._worker.store_waits.waiting import keeping_slot as keeping_slot

_AHEAD_MAX: Final = 32
_AHEAD_BYTES_MAX: Final = 128 * 1024 * 1024
"""A task's requests in flight, and their unread responses, are at most so many and so large when decoded."""
_POLL_SECONDS: Final = 0.1
"""The exception that cancels a task does not interrupt a wait."""
NO_RANGES: Final = "the server ignores ranges"


class ByteRange(NamedTuple):
    start: int
    """Negative for a suffix."""
    stop: int | None

    @property
    def nbytes(self) -> int:
        return (self.stop or 0) - self.start


class _Chunk(NamedTuple):
    source: Any
    """A Zarr store, or an open file of fsspec."""
    key: str
    nbytes: int
    byte_range: ByteRange | None = None
    group: GateGroup | None = None
    """The group of the chunk's block. `None` if Dask would request the chunk alone."""

    @property
    def identity(self) -> tuple[int, str, ByteRange | None]:
        return id(self.source), self.key, self.byte_range

    @property
    def is_in_file(self) -> bool:
        return not class_name(self.source).endswith("Store")


class _Request(NamedTuple):
    chunk: _Chunk
    future: Future[Any]


class Fetcher:
    """The requests of one task, which reads chunks in the order in which it has announced them."""

    def __init__(self) -> None:
        self._expected: OrderedDict[object, _Chunk] = OrderedDict()
        self._requests: dict[object, _Request] = {}
        self._uploads: deque[_Request] = deque()
        self._block_group: GateGroup | None = None
        self._upload_group: GateGroup | None = None

    def begin_block(self, object_count: int) -> None:
        """Precedes the announcement of a Zarr array's chunks or shards that zarr-python would read in one call."""
        self._block_group = waiting.new_group(min(object_count, limits.zarr_concurrency()))

    def expect(self, source: object, keys: Iterable[str], nbytes: int) -> None:
        self._expect(_Chunk(source, key, nbytes) for key in keys)

    def expect_ranges(self, source: object, key: str, ranges: Iterable[ByteRange]) -> None:
        self._expect(_Chunk(source, key, byte_range.nbytes, byte_range) for byte_range in ranges)

    def _expect(self, chunks: Iterable[_Chunk]) -> None:
        for chunk in chunks:
            if chunk.identity not in self._requests:
                self._expected.setdefault(chunk.identity, self._in_block(chunk))

    def _in_block(self, chunk: _Chunk) -> _Chunk:
        # HDF5 reads one range at a time.
        return chunk if chunk.is_in_file else chunk._replace(group=self._block_group)

    def get(self, source: object, key: str, nbytes: int, byte_range: ByteRange | None = None) -> Any:
        """The bytes of a chunk as an array, or `None` if the store has none."""
        chunk = _Chunk(source, key, nbytes, byte_range)
        expected = self._expected.pop(chunk.identity, None)
        if chunk.identity not in self._requests:
            self._send(expected or self._in_block(chunk))
        self._request_ahead()
        self._wait([self._requests[chunk.identity]], writes=False)
        response = _result_of(self._requests.pop(chunk.identity))
        self._request_ahead()
        if chunk.is_in_file:
            return np.frombuffer(response, "u1")
        return None if response is None else response.as_numpy_array()

    def identify_file(self, file: Any) -> None:
        """Precedes the use of a remote file's `details`."""
        if remote_netcdf.lacks_details(file):
            try:
                with waiting.waiting_for_store(RemoteAccess(file.fs, path=file.path)):
                    remote_netcdf.load_details(file)
            except OSError as error:
                raise StoreFailed(error) from error

    def prepare_file(self, manager: object) -> None:
        """Precedes the parsing of a remote netCDF4 file, given xarray's manager of it."""
        if remote_netcdf.lacks_head(manager):
            file = remote_netcdf.file_of(manager)
            try:
                with waiting.waiting_for_store(RemoteAccess(file.fs, path=file.path)):
                    remote_netcdf.load_head(manager)
            except OSError as error:
                raise StoreFailed(error) from error
            if remote_netcdf.ignores_ranges(file):
                raise Declined(NO_RANGES)

    def put(self, store: object, key: str, data: Any) -> None:
        """Starts an upload, or with `None` a deletion. It counts as done only after :meth:`flush`."""
        chunk = _Chunk(store, key, 0 if data is None else memoryview(data).nbytes)
        while self._uploads and not _has_room(self._uploads, chunk):
            self._wait([self._uploads[0]], writes=True)
            if self._uploads[0].future.exception() is not None:
                self.flush()
            self._uploads.popleft()
        _note_access(chunk, writes=True)
        if self._upload_group is None:
            self._upload_group = waiting.new_group(limits.zarr_concurrency())
        with waiting.requesting(self._upload_group):
            send = functools.partial(_upload, store, key, data)
            # In a worker process, `set` applies the limit itself, and only after a journal has recorded the write.
            # That may wait for requests of the journal, which count toward the same limit.
            has_hook = data is not None and task_context.process_slot is not None
            upload = send() if has_hook else limited(send, store, chunk.nbytes)
            self._uploads.append(_Request(chunk, asyncio.run_coroutine_threadsafe(upload, _zarr_loop())))

    def flush(self) -> None:
        """Waits for all uploads, also if one has failed: none may arrive after the task's retry."""
        self._wait(self._uploads, writes=True)
        uploads = list(self._uploads)
        self._uploads.clear()
        for upload in uploads:
            _result_of(upload)

    def wait_for_requests(self) -> None:
        """Precedes a read by zarr-python. Only a worker process counts both kinds of requests toward one limit."""
        if task_context.process_slot is None:
            self._wait(list(self._requests.values()), writes=False)

    def cancel(self) -> None:
        for request in (*self._requests.values(), *self._uploads):
            request.future.cancel()

    def _request_ahead(self) -> None:
        while self._expected and _has_room(list(self._requests.values()), next(iter(self._expected.values()))):
            _, chunk = self._expected.popitem(last=False)
            self._send(chunk)

    def _send(self, chunk: _Chunk) -> None:
        _note_access(chunk, writes=False)
        with waiting.requesting(chunk.group or waiting.new_group(1)):
            if chunk.is_in_file:
                future = _file_readers().submit(contextvars.copy_context().run, _read_file, chunk)
            else:
                future = asyncio.run_coroutine_threadsafe(_fetch(chunk), _zarr_loop())
        self._requests[chunk.identity] = _Request(chunk, future)

    def _wait(self, requests: Sequence[_Request], writes: bool) -> None:
        pending = {request.future for request in requests if not request.future.done()}
        if not pending:
            return
        with contextlib.ExitStack() as stack:
            access = _access_to(requests[0].chunk, writes)
            if access is not None:
                # A writer also holds the block that it has encoded.
                pending_bytes = _size_of(self._requests.values()) + 3 * _size_of(self._uploads)
                stack.enter_context(waiting.waiting_for_store(access._replace(pending_bytes=pending_bytes)))
            while pending:
                _, pending = concurrent.futures.wait(pending, _POLL_SECONDS)


def _size_of(requests: Iterable[_Request]) -> int:
    return sum(request.chunk.nbytes for request in requests)


def _has_room(requests: Sequence[_Request], chunk: _Chunk) -> bool:
    slot = task_context.current_slot()
    budget = _AHEAD_BYTES_MAX if slot is None else min(_AHEAD_BYTES_MAX, depth.budget_bytes(0, slot.memory_share))
    return len(requests) < _AHEAD_MAX and _size_of(requests) + chunk.nbytes <= budget


def _access_to(chunk: _Chunk, writes: bool) -> RemoteAccess | None:
    source = chunk.source.fs if chunk.is_in_file else chunk.source
    if not remote_access.is_remote(source):
        return None
    path = chunk.source.path if chunk.is_in_file else None
    return RemoteAccess(source, chunk.nbytes, writes, remote_access.array_at(source, chunk.key), path=path)


def _note_access(chunk: _Chunk, writes: bool) -> None:
    access = _access_to(chunk, writes)
    if access is not None:
        waiting.note_access(access)


def _result_of(request: _Request) -> Any:
    error = request.future.exception()
    if isinstance(error, remote_netcdf.RangesIgnored):
        raise Declined(NO_RANGES)
    if isinstance(error, Exception):
        raise StoreFailed(error) from error
    return request.future.result()


async def _fetch(chunk: _Chunk) -> Any:
    store = chunk.source
    # Ranges of about the same size take similar times.
    kind = type(store).__name__, int(chunk.nbytes).bit_length()
    request = functools.partial(_request, store, chunk.key, chunk.byte_range)
    return await limited(lambda: hedged(request, store, kind), store)


async def _request(store: Any, key: str, byte_range: ByteRange | None) -> Any:
    from zarr.abc.store import RangeByteRequest, SuffixByteRequest
    from zarr.core.buffer.cpu import buffer_prototype

    if byte_range is None:
        return await store.get(key, prototype=buffer_prototype)
    start, stop = byte_range
    selection = SuffixByteRequest(-start) if stop is None else RangeByteRequest(start, stop)
    return await store.get(key, prototype=buffer_prototype, byte_range=selection)


async def _upload(store: Any, key: str, data: Any) -> None:
    from zarr.core.buffer.cpu import Buffer

    if data is None:
        await store.delete(key)
    else:
        await store.set(key, Buffer.from_bytes(data))


def _read_file(chunk: _Chunk) -> bytes:
    assert chunk.byte_range is not None
    start, stop = chunk.byte_range
    assert stop is not None
    file = chunk.source
    read = functools.partial(remote_netcdf.read_range, file, start, stop)
    has_hook = repeat_for(file.fs) is Repeat.REQUEST and task_context.process_slot is not None
    return read() if has_hook else run_call(read, file.fs, file.path)


@functools.cache
def _zarr_loop() -> asyncio.AbstractEventLoop:
    from zarr.core.sync import sync

    async def find_loop() -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    loop: asyncio.AbstractEventLoop = sync(find_loop())
    return loop


@functools.cache
def _file_readers() -> ThreadPoolExecutor:
    """The files of fsspec have only blocking reads."""
    return ThreadPoolExecutor(limits.REQUESTS_MAX, "starling-fetch")


os.register_at_fork(after_in_child=_zarr_loop.cache_clear)
os.register_at_fork(after_in_child=_file_readers.cache_clear)
_current: Final[contextvars.ContextVar[Fetcher | None]] = contextvars.ContextVar("fetcher", default=None)


@contextlib.contextmanager
def task_fetcher() -> Iterator[Fetcher]:
    """The fetcher of the enclosing use, or else a new one."""
    if (fetcher := _current.get()) is not None:
        yield fetcher
        return
    token = _current.set(fetcher := Fetcher())
    try:
        yield fetcher
    finally:
        _current.reset(token)
        fetcher.cancel()
