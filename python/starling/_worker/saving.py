"""Saves the results of the calls that have a ticket, if that is worth its time.

A result is saved at once if its task took much longer than saving it takes. Other small results wait in a backlog, of
which a thread saves a bounded number per second. Other large ones are paid for by a share of the time of all tasks.
"""

from __future__ import annotations

import atexit
import collections
import contextlib
import functools
import os
import pickle
import re
import signal
import threading
import time
from collections.abc import Sequence
from typing import Any, Final

from starling._core import task_context, thread_context
from starling._protocol import bundle_format, call_format, event_format, task_keys
from starling._protocol.journal import records, stamps, tickets
from starling._protocol.journal.records import Kind, ValueInfo
from starling._protocol.journal.tickets import FileCheck, Priority, Ticket
from starling._protocol.journal.writer import SYNC_SECONDS, Destination, Writer
from starling._protocol.wire import Buffer, Received
from starling._worker import events, zarr_writes

_OVERHEAD: Final = 0.05
"""The share of a task's time that saving its result may take."""
_CREDIT_SHARE: Final = 0.03
"""The share of the time of unsaved tasks that other results may use."""
_RECORD_SECONDS: Final = 20e-6
_BYTES_PER_SECOND: Final = 200e6
_DRAW_CREDIT_SECONDS: Final = 0.25
"""The part of the credit that only shared draws may use, and that a process has from its start."""
_CREDIT_SECONDS_MAX: Final = 30.0
_PARTIAL_BYTES_MAX: Final = 1024 * 1024
"""An intermediate result of up to this size may be the reduction of many others, and so may use the credit."""
_FLUSH_AFTER_SECONDS: Final = 0.002
"""The record of a task that took so long is written before the task is reported as finished."""
_TICK_SECONDS: Final = 0.25
_BACKLOG_SECONDS_MAX: Final = _RECORD_SECONDS / _OVERHEAD
_BACKLOG_CALL_BYTES_MAX: Final = 16 * 1024
_BACKLOG_PER_TICK: Final = 250
_BACKLOG_AT_EXIT: Final = 1000
_BACKLOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Results that do not fit are not saved."""
_BACKLOG_ENTRY_BYTES: Final = 200
_IDLE_SECONDS: Final = 30.0
_TERMINATION_SECONDS: Final = 5.0
_TOKEN: Final = re.compile(r"[-_]?(?:[0-9a-f]{8}-[0-9a-f-]{27}|[0-9a-f]{32}).*")

Preparation = tuple[Ticket, list[tuple[FileCheck, dict[str, str | None], list[Any]]]]
"""An urgent ticket, and the state of the files of each of its checks before the task."""


class Saver:
    """The writers of a process, and its budget."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._writers: dict[bytes, Writer] = {}
        # The first buffer of a call, the pickle of its result, and its duration.
        self._backlog: collections.deque[tuple[bytes, Buffer, float]] = collections.deque()
        self._backlog_bytes = 0
        self._credit_seconds = _DRAW_CREDIT_SECONDS
        self._has_thread = self._was_used = False

    def prepare(self, call: Received) -> Preparation | None:
        """Called before a task that has an urgent ticket."""
        try:
            ticket = tickets.read(call)
            checks = list(map(FileCheck._make, pickle.loads(ticket.checks))) if ticket.checks else []
            return ticket, [
                (check, {path: stamps.stamp(path) for path in check.paths}, [it.before() for it in check.outputs])
                for check in checks
            ]
        except Exception:
            # Without stamps, a later run repeats the task.
            return None

    def offer(self, call: Received, pieces: Sequence[Buffer], seconds: float) -> None:
        """Called with the result of a task that has an ordinary ticket."""
        if seconds >= _BACKLOG_SECONDS_MAX or len(pieces) > 1 or len(pieces[0]) > records.INLINE_BYTES_MAX:
            return self._save_if_worthwhile(tickets.read(call), call, pieces, seconds)
        first = call if isinstance(call, bytes) else call.pieces()[0]
        if type(first) is not bytes or len(first) > _BACKLOG_CALL_BYTES_MAX:
            return self._save_if_worthwhile(tickets.read(call), call, pieces, seconds)
        if self._backlog_bytes < _BACKLOG_BYTES_MAX:
            self._backlog_bytes += len(first) + len(pieces[0]) + _BACKLOG_ENTRY_BYTES
            self._backlog.append((first, pieces[0], seconds))
        if not self._has_thread:
            self._start_thread()

    def complete(self, preparation: Preparation, call: Received, pieces: Sequence[Buffer], seconds: float) -> None:
        """Called after a task that has an urgent ticket. Without pieces, only its stamps are saved."""
        ticket, states = preparation
        writer = self._writer(ticket.destination)
        for check, before, output_states in () if writer.has_stopped else states:
            try:
                writes = [it.after(state) for it, state in zip(check.outputs, output_states, strict=True)]
                body = records.encode_json(
                    {"epoch": check.epoch, "writes": writes, **stamps.classify(check.paths, before)}
                )
            except Exception:
                return
            if None in writes:
                return
            writer.append(Kind.STAMPS, check.key, body)
        if pieces:
            self._save_if_worthwhile(ticket, call, pieces, seconds)
        if seconds >= _FLUSH_AFTER_SECONDS or ticket.priority == Priority.ALWAYS:
            writer.flush()

    def mark_volatile(self, call: Received, reason: str) -> None:
        """Records that a task and its dependents must run in each run."""
        ticket = tickets.read(call)
        writer = self._writer(ticket.destination)
        writer.append(Kind.VOLATILE, ticket.key, reason.encode())
        writer.flush()

    def _save_if_worthwhile(self, ticket: Ticket, call: Received, pieces: Sequence[Buffer], seconds: float) -> None:
        if not self._can_afford(ticket.priority, sum(map(len, pieces)), seconds):
            return
        bundle = bundle_format.running.get()
        writer = self._writer(ticket.destination)
        writer.append_value(
            ticket.key, ValueInfo(_label_of(call), seconds, list(bundle.sources if bundle else ())), pieces
        )
        if seconds >= _FLUSH_AFTER_SECONDS:
            writer.flush()

    def _can_afford(self, priority: int, size: int, seconds: float) -> bool:
        cost = _RECORD_SECONDS + size / _BYTES_PER_SECOND
        if priority == Priority.NEVER:
            return False
        if priority == Priority.ALWAYS or size <= records.INLINE_BYTES_MAX or cost <= seconds * _OVERHEAD:
            return True
        self._credit_seconds = min(self._credit_seconds + seconds * _CREDIT_SHARE, _CREDIT_SECONDS_MAX)
        if priority == Priority.SHARED_DRAW:
            is_affordable = self._credit_seconds > 0
        else:
            is_eligible = priority == Priority.WANTED or size <= _PARTIAL_BYTES_MAX
            is_affordable = is_eligible and self._credit_seconds - cost >= _DRAW_CREDIT_SECONDS
        self._credit_seconds -= cost * is_affordable
        return is_affordable

    def _writer(self, destination: bytes) -> Writer:
        self._was_used = True
        with self._lock:
            if (writer := self._writers.get(destination)) is None:
                decoded = Destination.decode(destination)
                writer = self._writers[destination] = Writer(decoded, functools.partial(_report_failure, decoded))
        if not self._has_thread:
            self._start_thread()
        return writer

    def _start_thread(self) -> None:
        with self._lock:
            has_thread, self._has_thread = self._has_thread, True
        if not has_thread:
            _handle_termination()
            with contextlib.suppress(RuntimeError):
                threading.Thread(target=self._serve, name="starling-journal", daemon=True).start()

    def _serve(self) -> None:
        # The first upload imports a library and connects, for which there may be no time when the process ends.
        last_sync, last_use = time.monotonic() - SYNC_SECONDS, time.monotonic()
        while True:
            time.sleep(_TICK_SECONDS)
            self._save_backlog(_BACKLOG_PER_TICK)
            now, writers = time.monotonic(), list(self._writers.values())
            last_use, self._was_used = now if self._was_used else last_use, False
            for writer in writers:
                (writer.sync if now - last_sync >= SYNC_SECONDS else writer.flush)()
            last_sync = now if now - last_sync >= SYNC_SECONDS else last_sync
            if now - last_use >= _IDLE_SECONDS:
                # The job may have finished, and open files would keep their space. A late record starts a new thread.
                self._has_thread = False
                for writer in list(self._writers.values()):
                    writer.end_segment()
                return

    def _save_backlog(self, count: int) -> None:
        with contextlib.suppress(IndexError):
            for _ in range(count):
                call, pickled, seconds = self._backlog.popleft()
                self._backlog_bytes -= len(call) + len(pickled) + _BACKLOG_ENTRY_BYTES
                if (ticket := tickets.read(call)).priority != Priority.NEVER:
                    self._writer(ticket.destination).append_value(
                        ticket.key, ValueInfo(_label_of(call), seconds), [pickled]
                    )
        if not self._backlog:
            # Threads update the sum without a lock.
            self._backlog_bytes = 0

    def sync(self, backlog_count: int = _BACKLOG_AT_EXIT) -> None:
        """Called when the process ends."""
        self._save_backlog(backlog_count)
        for writer in list(self._writers.values()):
            writer.sync()


saver = Saver()


class Recording:
    """One execution of a call that has a ticket."""

    __slots__ = ("_call", "_is_urgent", "_preparation", "_started")

    def __init__(self, call: Received, flags: int) -> None:
        self._call, self._is_urgent = call, flags & call_format.HAS_URGENT_TICKET
        self._preparation = saver.prepare(call) if self._is_urgent else None
        if task_context.client_threads:
            task_context.client_threads.discard(threading.get_ident())
        if zarr_writes.writing_threads:
            zarr_writes.writing_threads.discard(threading.get_ident())
        self._started = time.perf_counter()

    def finish(self, pieces: Sequence[Buffer]) -> None:
        """`pieces` is empty if the result has parts, which are never saved."""
        seconds = time.perf_counter() - self._started
        if task_context.client_threads and threading.get_ident() in task_context.client_threads:
            saver.mark_volatile(self._call, "a task uses a client, a queue, a variable or an event")
        elif zarr_writes.writing_threads and self._has_unverified_write():
            saver.mark_volatile(self._call, zarr_writes.REASON)
        elif self._preparation is not None:
            saver.complete(self._preparation, self._call, pieces, seconds)
        elif pieces and not self._is_urgent:
            saver.offer(self._call, pieces, seconds)

    def _has_unverified_write(self) -> bool:
        checks = self._preparation[1] if self._preparation is not None else ()
        return threading.get_ident() in zarr_writes.writing_threads and not any(it[0].outputs for it in checks)

    def finish_unpicklable(self) -> None:
        saver.mark_volatile(self._call, "the result of a task cannot be pickled")


def _label_of(call: Received) -> str:
    """Empty if the call is only the first buffer, and its key is in another."""
    key = task_keys.key_and_options(call)[0] or ""
    return _TOKEN.sub("", str(key[0] if type(key) is tuple and key else key))


def _report_failure(destination: Destination, reason: str) -> None:
    # With threads as workers, the saving thread belongs to none of them.
    worker_id = next(iter(list(thread_context.workers)), None)
    socket = events.current(worker_id)
    socket.log_event(event_format.JOURNAL_TOPIC, [destination.location, destination.run, reason])
    socket.flush()


def _handle_termination() -> None:
    """Makes SIGTERM wait for the records, unless the program has its own handler, or this is not a worker process."""
    if task_context.process_slot is not None and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        # Only the main thread can set a handler.
        with contextlib.suppress(ValueError):
            signal.signal(signal.SIGTERM, _terminate)


def _terminate(number: int, _frame: object) -> None:
    # The interrupted thread may be in the middle of a record.
    thread = threading.Thread(target=saver.sync, args=(len(saver._backlog),), daemon=True)
    thread.start()
    thread.join(_TERMINATION_SECONDS)
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)


def _after_fork() -> None:
    global saver
    saver = Saver()
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


zarr_writes.observe()
os.register_at_fork(after_in_child=_after_fork)
atexit.register(lambda: saver.sync())
