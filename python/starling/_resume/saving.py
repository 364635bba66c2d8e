"""Saves the results of the calls that have a save request, if that is worth its time.

A result is saved at once if its task took much longer than saving it takes. Other small results wait in a backlog, of
which a thread saves a bounded number per second. Other large ones are paid for by a share of the time of all tasks.
"""

from __future__ import annotations

import atexit
import collections
import contextlib
import functools
import os
import re
import signal
import threading
import time
from collections.abc import Sequence
from typing import Final

from starling._core import task_context, thread_context
from starling._protocol import bundle_format, event_format, task_keys
from starling._protocol.wire import Buffer, Received
from starling._resume.journal import records
from starling._resume.journal.executions import State
from starling._resume.journal.records import Kind, ValueInfo
from starling._resume.journal.save_requests import Priority, SaveRequest
from starling._resume.journal.writer import SYNC_SECONDS, Destination, Writer
from starling._resume.observing import observer
from starling._resume.observing.observer import Unobserved
from starling._worker import events

_OVERHEAD: Final = 0.05
"""The share of a task's time that saving its result may take."""
_CREDIT_SHARE: Final = 0.03
"""The share of the time of unsaved tasks that other results may use."""
_RECORD_SECONDS: Final = 20e-6
_BYTES_PER_SECOND: Final = 200e6
_DRAW_CREDIT_SECONDS: Final = 0.25
"""The part of the credit, present from the start, that is reserved for random results with several dependents."""
_CREDIT_SECONDS_MAX: Final = 30.0
_PARTIAL_BYTES_MAX: Final = 1024 * 1024
"""An intermediate result of up to this size may be the reduction of many others, and so may use the credit."""
_TICK_SECONDS: Final = 0.25
_BACKLOG_SECONDS_MAX: Final = _RECORD_SECONDS / _OVERHEAD
_BACKLOG_CALL_BYTES_MAX: Final = 16 * 1024
_BACKLOG_PER_TICK: Final = 250
_BACKLOG_AT_EXIT: Final = 1000
_BACKLOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Results that do not fit are not saved."""
_BACKLOG_ENTRY_BYTES: Final = 500
_IDLE_SECONDS: Final = 30.0
_TERMINATION_SECONDS: Final = 5.0
_TOKEN: Final = re.compile(r"[-_]?(?:[0-9a-f]{8}-[0-9a-f-]{27}|[0-9a-f]{32}).*")

_ALWAYS: Final = int(Priority.ALWAYS)
_STREAMS_MAX: Final = 16


class _Stream:
    """What this process writes for one run."""

    def __init__(self, destination: bytes) -> None:
        decoded = Destination.decode(destination)
        self.writer = Writer(decoded, functools.partial(_report_failure, decoded))
        self._state, self._lock = records.NO_KEY, threading.Lock()
        with Unobserved():
            self._pending = observer.memory.subscribe(destination)

    def state(self) -> bytes:
        """The id of a record of all that the process may have kept so far."""
        with self._lock:
            if self._pending:
                state = State(self._state, [self._pending.popleft() for _ in range(len(self._pending))])
                self._state = os.urandom(records.KEY_BYTES)
                self.writer.append(Kind.STATE, self._state, state.encode())
            return self._state


class Saver:
    """The streams of a process, and its budget."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._streams: dict[bytes, _Stream] = {}
        # A save request, the first buffer of its call, the pickle of the result, and the task's duration.
        self._backlog: collections.deque[tuple[SaveRequest, bytes, Buffer, float]] = collections.deque()
        self._backlog_bytes = 0
        self._credit_seconds = _DRAW_CREDIT_SECONDS
        self._has_thread = self._was_used = False

    def offer(self, request: SaveRequest, call: Received, pieces: Sequence[Buffer], seconds: float) -> None:
        """Saves a result, if that is worth its time."""
        is_small = len(pieces) == 1 and len(pieces[0]) <= records.INLINE_BYTES_MAX
        if is_small and seconds < _BACKLOG_SECONDS_MAX and request.priority != _ALWAYS:
            first = call if isinstance(call, bytes) else call.pieces()[0]
            if type(first) is bytes and len(first) <= _BACKLOG_CALL_BYTES_MAX:
                if self._backlog_bytes < _BACKLOG_BYTES_MAX:
                    self._backlog_bytes += len(first) + len(pieces[0]) + _BACKLOG_ENTRY_BYTES
                    self._backlog.append((request, first, pieces[0], seconds))
                return
        if self._can_afford(request.priority, sum(map(len, pieces)), seconds):
            bundle = bundle_format.running.get()
            info = ValueInfo(_label_of(call), seconds, list(bundle.sources if bundle else ()))
            self.stream(request.destination).writer.append_value(request.value_key, info, pieces)

    def _can_afford(self, priority: int, size: int, seconds: float) -> bool:
        cost = _RECORD_SECONDS + size / _BYTES_PER_SECOND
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

    def stream(self, destination: bytes) -> _Stream:
        self._was_used = True
        if (stream := self._streams.get(destination)) is None:
            with self._lock:
                if len(self._streams) >= _STREAMS_MAX and destination not in self._streams:
                    oldest = next(iter(self._streams))
                    self._streams.pop(oldest).writer.end_segment()
                    observer.memory.unsubscribe(oldest)
                stream = self._streams[destination] = self._streams.get(destination) or _Stream(destination)
        if not self._has_thread:
            self._start_thread()
        return stream

    def _writers(self) -> list[Writer]:
        return [it.writer for it in list(self._streams.values())]

    def _start_thread(self) -> None:
        with self._lock:
            has_thread, self._has_thread = self._has_thread, True
        if not has_thread:
            _handle_termination()
            with contextlib.suppress(RuntimeError):
                threading.Thread(target=self._serve, name="starling-journal", daemon=True).start()

    def _serve(self) -> None:
        observer.this_thread.is_busy = True
        # The first upload imports a library and connects, for which there may be no time when the process ends.
        last_sync, last_use = time.monotonic() - SYNC_SECONDS, time.monotonic()
        while True:
            time.sleep(_TICK_SECONDS)
            self._save_backlog(_BACKLOG_PER_TICK)
            now, writers = time.monotonic(), self._writers()
            last_use, self._was_used = now if self._was_used else last_use, False
            if now - last_sync >= SYNC_SECONDS:
                for task in list(observer.running.values()):
                    self._was_used = True
                    task.stamp_open_files()
            for writer in writers:
                (writer.sync if now - last_sync >= SYNC_SECONDS else writer.flush)()
            last_sync = now if now - last_sync >= SYNC_SECONDS else last_sync
            if now - last_use >= _IDLE_SECONDS:
                # The job may have finished, and open files would keep their space. A late record starts a new thread.
                self._has_thread = False
                for writer in self._writers():
                    writer.end_segment()
                return

    def _save_backlog(self, count: int) -> None:
        with contextlib.suppress(IndexError):
            for _ in range(count):
                request, call, pickled, seconds = self._backlog.popleft()
                self._backlog_bytes -= len(call) + len(pickled) + _BACKLOG_ENTRY_BYTES
                info = ValueInfo(_label_of(call), seconds)
                self.stream(request.destination).writer.append_value(request.value_key, info, [pickled])
        if not self._backlog:
            # Threads update the sum without a lock.
            self._backlog_bytes = 0

    def sync(self, backlog_count: int = _BACKLOG_AT_EXIT) -> None:
        """Called when the process ends."""
        self._save_backlog(backlog_count)
        for writer in self._writers():
            writer.sync()


saver = Saver()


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


os.register_at_fork(after_in_child=_after_fork)
atexit.register(lambda: saver.sync())
