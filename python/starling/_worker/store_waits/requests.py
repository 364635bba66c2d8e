"""Sends the calls of known readers and writers through their `gates`, as often as `repeats` allows."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
import gc
from collections.abc import Awaitable, Callable, Sized
from typing import Final, TypeVar

from starling._core import task_context
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._worker.store_waits import limits, throttling, waiting
from starling._worker.store_waits.gates import GateGroup
from starling._worker.store_waits.missing_objects import MissingCheck
from starling._worker.store_waits.repeats import GatedCall, Unit
from starling._worker.store_waits.traffic import traffic

_Response = TypeVar("_Response")

_POLL_SECONDS: Final = 0.25
"""The exception that cancels a task does not interrupt a wait."""

_current: Final[contextvars.ContextVar[GatedCall | None]] = contextvars.ContextVar("call", default=None)


async def limited(
    send: Callable[[], Awaitable[_Response]], source: object, upload_bytes: int | None = None, path: object = None
) -> _Response:
    """Sends a request once the limits allow it. It is a write if it has `upload_bytes`."""
    # While a task waits, its requests and any others may get in each other's way.
    matters = task_context.requesting_thread.get() is not None or traffic.waiting_tasks > 0
    enclosing = _current.get()
    # A store of Zarr calls a file system, which has hooks too.
    is_nested = enclosing is not None and enclosing.unit is not Unit.FUNCTION
    if is_nested or not matters or repeat_for(source) is Repeat.NOTHING:
        return await send()
    group = waiting.current_group()
    unit = Unit.REQUEST if enclosing is None and group is not None else Unit.PART
    writes = upload_bytes is not None or (enclosing is not None and enclosing.ticket.writes)
    call = GatedCall(group or GateGroup(), source, path, unit, writes)
    missing = MissingCheck(call)
    with call.queued():
        while True:
            admission = None if call.ticket.admission.done() else asyncio.wrap_future(call.ticket.admission)
            while not call.may_begin() and admission is not None:
                await asyncio.wait([admission], timeout=_POLL_SECONDS)
            try:
                response = await _send(send, call)
            except Exception as error:
                if not await _repeats_after_error(call, missing, error):
                    raise
            else:
                if not await _repeats_after_response(call, missing, source, response):
                    call.nbytes = upload_bytes or length_of(response)
                    traffic.add(length_of(response), upload_bytes or 0)
                    return response
            call.queue_again()


async def _send(send: Callable[[], Awaitable[_Response]], call: GatedCall) -> _Response:
    async with _semaphore(asyncio.get_running_loop(), call.ticket.limit):
        token = _current.set(call)
        try:
            with traffic.request():
                return await send()
        finally:
            _current.reset(token)


def _is_answer(error: Exception, call: GatedCall) -> bool:
    """With these, fsspec says that an object is missing or that a server ignores ranges, and its callers go on."""
    if isinstance(error, FileNotFoundError):
        # For a web server, it also wraps any failure to get a size.
        return call.gate.host.is_cloud or error.__cause__ is None
    return type(error) is ValueError


async def _repeats_after_error(call: GatedCall, missing: MissingCheck, error: Exception) -> bool:
    if not _is_answer(error, call):
        return await _decide(functools.partial(call.needs_repeat, error))
    return isinstance(error, FileNotFoundError) and await _repeats_after_404(call, missing)


async def _repeats_after_response(call: GatedCall, missing: MissingCheck, source: object, response: object) -> bool:
    # fsspec's `exists` turns any failure into false.
    if response is False:
        return await _decide(functools.partial(call.needs_repeat, None))
    # A store of Zarr turns a 404 into `None`.
    if response is None and class_name(source).startswith("zarr."):
        return await _repeats_after_404(call, missing)
    missing.note_found()
    return False


async def _repeats_after_404(call: GatedCall, missing: MissingCheck) -> bool:
    return not call.ticket.writes and missing.may_be_doubtful() and await _decide(missing.needs_repeat)


async def _decide(needs_repeat: Callable[[], bool]) -> bool:
    # The loop's own threads may all be waiting for a journal's requests, and those for this call's place.
    executor = concurrent.futures.ThreadPoolExecutor(1)
    decision = executor.submit(needs_repeat)
    executor.shutdown(wait=False)
    return await asyncio.wrap_future(decision)


@functools.lru_cache(64)
def _semaphore(loop: asyncio.AbstractEventLoop, limit: int) -> asyncio.Semaphore:
    """Keeps a library's requests to all hosts within a limit. Each task has its own copy of a store."""
    return asyncio.Semaphore(limit)


def run_call(run: Callable[[], _Response], source: object, path: object, upload_bytes: int | None = None) -> _Response:
    """Runs a whole call of a library with one ticket. It replaces whole files if it has `upload_bytes`."""
    if _current.get() is not None:
        return run()
    writes = upload_bytes is not None
    has_parts = not writes and repeat_for(source) is Repeat.REQUEST and task_context.process_slot is not None
    call = GatedCall(waiting.current_group() or GateGroup(1), source, path, Unit.FUNCTION, writes, has_parts)
    with call.queued():
        while True:
            while not call.may_begin():
                concurrent.futures.wait([call.ticket.admission], _POLL_SECONDS)
            token = _current.set(call)
            try:
                with contextlib.nullcontext() if has_parts else traffic.request():
                    result = run()
            except Exception as error:
                if not call.needs_repeat(error):
                    raise
            else:
                call.nbytes = upload_bytes or size_of(result)
                traffic.add(0 if has_parts else size_of(result), upload_bytes or 0)
                return result
            finally:
                _current.reset(token)
            if writes:
                # A file that the error has left open uploads its part when it is freed, which must not happen later.
                gc.collect()
            call.queue_again()


def size_of(result: object) -> int:
    if isinstance(result, bytes):
        return len(result)
    return getattr(result, "nbytes", 0) if class_name(result).startswith(("numpy.", "pyarrow.")) else 0


def length_of(response: object) -> int:
    return len(response) if isinstance(response, Sized) and not isinstance(response, dict) else 0


async def note_response(status: int, retry_after: str | None) -> None:
    """Takes each response of aiohttp, also those after which the library tries again."""
    call = _current.get()
    if call is None:
        return
    call.is_refused = status in throttling.STATUSES
    if call.is_refused:
        call.note_refusal(retry_after)
        # The further attempts of the clouds' libraries pass no gate.
        while call.gate.host.is_cloud and call.gate.is_paused_for(call.ticket):
            await asyncio.sleep(_POLL_SECONDS)


def allows_copy(in_flight: int) -> bool:
    """For code within a request. A copy passes no gate, but keeps to a pause and to the slot's share."""
    call = _current.get()
    if call is None:
        return True
    return not call.gate.is_delayed() and (in_flight == 1 or in_flight < limits.slot_share(call.gate.host.is_cloud))


def note_copy() -> None:
    """For code within a request."""
    if (call := _current.get()) is not None:
        call.gate.note_copy()
