"""Sends the requests of known readers and writers through their `gates`, and again if a host was overloaded."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
import os
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sized
from concurrent.futures import Future
from typing import Final, TypeVar

from starling import _fallbacks
from starling._core import task_context
from starling._dask_compat.remote_access import RemoteAccess
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._worker.store_waits import gates, hosts, limits, throttling, waiting
from starling._worker.store_waits.throttling import Overload
from starling._worker.store_waits.traffic import traffic
from starling.errors import FutureCancelledError

_Response = TypeVar("_Response")

_POLL_SECONDS: Final = 0.1
"""The exception that cancels a task does not interrupt a wait."""


class _Request:
    """A request and its attempts, of which one at a time has a ticket."""

    def __init__(self, source: object, path: object, writes: bool) -> None:
        self._source = source
        self._writes = writes
        self._group = waiting.current_group()
        self._retries = throttling.Retries()
        self.gate = gates.gate_for(hosts.host_of(source, path), self._group.thread)
        self.limit = min(limits.concurrency_limit(source), limits.REQUESTS_MAX)
        avoids_surplus = waiting.avoids_surplus(self.gate.host, self._group, source, writes)
        self.ticket = gates.Ticket(self._group, self.limit, avoids_surplus)
        self.overload: Overload | None = None
        """By the last response of this attempt. The library may have tried several times."""
        self.nbytes: int | None = None
        """Set once it has succeeded."""
        self.is_retry = False

    @contextlib.contextmanager
    def queued(self) -> Iterator[Future[None]]:
        try:
            self.gate.enter(self.ticket)
            yield self.ticket.admission
        finally:
            self.gate.leave(self.ticket, self.nbytes)

    @contextlib.contextmanager
    def in_flight(self) -> Iterator[None]:
        """An error of overload is noted and raised."""
        if waiting.is_requester_cancelled():
            raise FutureCancelledError
        token = _current.set(self)
        try:
            with traffic.request():
                yield
        except Exception as error:
            if self.overload is not Overload.REFUSAL:
                self.overload = throttling.overload_of(error)
                if self.overload is Overload.REFUSAL:
                    self.note_refusal(_retry_after_of(error))
            raise
        finally:
            _current.reset(token)
            # A library also meets a reset on a connection that was idle, and then just opens another.
            if self.overload is Overload.DROP and self.nbytes is None:
                self.gate.note_overload(self.ticket, is_refusal=False)

    def note_refusal(self, retry_after: str | None) -> None:
        traffic.add(throttled=1)
        self.gate.host.pause(throttling.pause_seconds(retry_after))
        self.gate.note_overload(self.ticket, is_refusal=True)

    def prepare_retry(self) -> float | None:
        """After a failed attempt: the pause before the next one, which is sent at Dask's number. It may block."""
        delay = self._retry_delay()
        self.ticket = gates.Ticket(self._group, self.limit, avoids_surplus=True)
        self.overload = None
        self.is_retry = True
        return delay

    def _retry_delay(self) -> float | None:
        if self.overload is Overload.REFUSAL:
            return self._retries.after_refusal() if limits.may_resend_refused(self._source) else None
        if self.overload is None or not waiting.may_repeat(self._group, self._source, self._writes):
            return None
        has_seen_surplus = self.ticket.has_seen_surplus
        has_other_load = not has_seen_surplus and self._may_have_other_load()
        return self._retries.after_drop(time.monotonic(), has_seen_surplus, has_other_load)

    def _may_have_other_load(self) -> bool:
        return self.gate.has_seen_copy or (limits.may_overlap() and _has_other_slots())


class _Semaphore:
    """Keeps the requests to all hosts within one limit. It serves the event loops of both fsspec and Zarr."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        self._admitted = 0
        self._queue: deque[Future[None]] = deque()

    async def __aenter__(self) -> None:
        ticket: Future[None] = Future()
        with self._lock:
            self._queue.append(ticket)
            self._admit()
        try:
            if not ticket.done():
                await asyncio.wrap_future(ticket)
        except asyncio.CancelledError:
            if not ticket.cancel():
                await self.__aexit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        with self._lock:
            self._admitted -= 1
            self._admit()

    def _admit(self) -> None:
        while self._queue and self._admitted < self._limit:
            ticket = self._queue.popleft()
            if ticket.set_running_or_notify_cancel():
                self._admitted += 1
                ticket.set_result(None)


_semaphore_with_limit: Final = functools.cache(_Semaphore)
"""Each task has its own copy of a store, so a semaphore goes by the limit."""
os.register_at_fork(after_in_child=_semaphore_with_limit.cache_clear)
_current: Final[contextvars.ContextVar[_Request | None]] = contextvars.ContextVar("request", default=None)
_upload_gate: Final[contextvars.ContextVar[gates.Gate | None]] = contextvars.ContextVar("upload_gate", default=None)


def is_known_request() -> bool:
    """Arrow's threads read for a task without its context. So while one waits, any request may be its own."""
    return task_context.requesting_thread.get() is not None or traffic.waiting_tasks > 0


async def limited(
    send: Callable[[], Awaitable[_Response]], source: object, upload_bytes: int | None = None, path: object = None
) -> _Response:
    """Sends a request once the limits allow it. It is a write if it has `upload_bytes`."""
    # A store of Zarr calls a file system, which has hooks too.
    if _current.get() is not None or not is_known_request() or repeat_for(source) is Repeat.NOTHING:
        return await send()
    request = _Request(source, path, writes=upload_bytes is not None)
    while True:
        try:
            response = await _attempt(request, send, upload_bytes or 0)
        except Exception:
            delay = None if request.overload is None else await asyncio.to_thread(request.prepare_retry)
            if delay is None:
                raise
        else:
            delay = None if request.nbytes is not None else await asyncio.to_thread(request.prepare_retry)
            if delay is None:
                return response
        await asyncio.sleep(delay)


async def _attempt(request: _Request, send: Callable[[], Awaitable[_Response]], upload_bytes: int) -> _Response:
    with request.queued() as admission:
        if not admission.done():
            await asyncio.wrap_future(admission)
        async with _semaphore_with_limit(request.limit):
            with request.in_flight():
                response = await send()
                # Libraries turn some failures into "no such file".
                if request.overload is None or response:
                    read_bytes = len(response) if isinstance(response, Sized) and not isinstance(response, dict) else 0
                    request.nbytes = read_bytes + upload_bytes
                    traffic.add(read_bytes, upload_bytes)
                return response


def read_as_request(read: Callable[[], _Response], source: object, path: object) -> _Response:
    """Where Starling does not see the requests, a blocking read counts as one, with the size of its data in memory."""
    if _current.get() is not None:
        return read()
    request = _Request(source, path, writes=False)
    while True:
        try:
            with request.queued() as admission:
                while not admission.done():
                    concurrent.futures.wait([admission], _POLL_SECONDS)
                with request.in_flight():
                    result = read()
                    request.nbytes = size_of(result)
        except Exception:
            delay = request.prepare_retry()
            if delay is None:
                raise
        else:
            traffic.add(request.nbytes)
            return result
        time.sleep(delay)


def write_as_request(write: Callable[[], _Response], access: RemoteAccess) -> _Response:
    """The upload of a file is never repeated. It takes no ticket, since it may wait for the requests of a journal."""
    gate = gates.gate_for(hosts.host_of(access.source, access.path), waiting.current_group().thread)
    while seconds := gate.host.pause_seconds():
        time.sleep(min(seconds, _POLL_SECONDS))
    token = _upload_gate.set(gate)
    try:
        with traffic.request():
            result = write()
    except Exception as error:
        if throttling.overload_of(error) is Overload.REFUSAL:
            note_refusal(None)
        raise
    finally:
        _upload_gate.reset(token)
    traffic.add(bytes_written=access.block_bytes)
    return result


def size_of(result: object) -> int:
    if isinstance(result, bytes):
        return len(result)
    return getattr(result, "nbytes", 0) if class_name(result).startswith(("numpy.", "pyarrow.")) else 0


async def note_response(status: int, retry_after: str | None) -> None:
    """Takes each response of aiohttp, also those after which the library tries again."""
    request = _current.get()
    is_refusal = status in throttling.STATUSES
    if request is not None:
        request.overload = Overload.REFUSAL if is_refusal else None
    gate = note_refusal(retry_after) if is_refusal else None
    if gate is not None and gate.host.is_cloud:
        # The further attempts of these libraries pass no gate.
        await asyncio.sleep(gate.host.pause_seconds())


def note_missing_response(error: Exception) -> None:
    """Takes the errors of aiohttp, which fsspec's `exists` turns into false."""
    request = _current.get()
    if request is not None and throttling.overload_of(error) is Overload.DROP:
        request.overload = Overload.DROP


def note_refusal(retry_after: str | None) -> gates.Gate | None:
    """Notes a refusal within the current request or upload, if any, and returns its gate."""
    if (request := _current.get()) is not None:
        request.note_refusal(retry_after)
        return request.gate
    if (gate := _upload_gate.get()) is not None:
        traffic.add(throttled=1)
        gate.host.pause(throttling.pause_seconds(retry_after))
        gate.note_refused_tasks(traffic.waiting_tasks)
    return gate


def allows_copy(in_flight: int) -> bool:
    """For code within a request. A copy passes no gate, but keeps to a pause and to the slot's share."""
    request = _current.get()
    if request is None:
        return True
    host = request.gate.host
    if request.is_retry or host.pause_seconds():
        return False
    return in_flight == 1 or in_flight < limits.slot_share(host.is_cloud)


def note_copy() -> None:
    """For code within a request."""
    if (request := _current.get()) is not None:
        request.gate.has_seen_copy = True


def _retry_after_of(error: Exception) -> str | None:
    """Without the hooks of a worker process, only aiohttp's error has the header."""
    headers = getattr(error, "headers", None) if class_name(error) == "aiohttp.ClientResponseError" else None
    return headers.get("Retry-After") if headers else None


def _has_other_slots() -> bool:
    """True also if that is not known."""
    slot = task_context.process_slot
    if slot is None or slot.worker.nthreads > 1:
        return True
    with _fallbacks.optional("the count of a cluster's slots"):
        return slot.count_workers() != 1
    return True
