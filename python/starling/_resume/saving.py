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
from starling._resume.journal.executions import ProcessState
from starling._resume.journal.records import RecordKind, ValueInfo
from starling._resume.journal.save_requests import Priority, SaveRequest
from starling._resume.journal.writer import SYNC_SECONDS, Destination, Writer
from starling._resume.observing import observer
from starling._resume.observing.observer import Unobserved
from starling._worker import events

# The estimated cost of saving a result.
_RECORD_SECONDS: Final = 20e-6
_BYTES_PER_SECOND: Final = 200e6
_OVERHEAD_SHARE: Final = 0.05
"""A result is always saved if that takes at most this share of its task's time."""

# The credit is the time that a process may spend on saving other large results.
_CREDIT_SHARE: Final = 0.03
"""The share of such a result's task time that is added to the credit."""
_DRAW_CREDIT_SECONDS: Final = 0.25
"""The part of the credit, present from the start, that is reserved for random results with several dependents."""
_CREDIT_SECONDS_MAX: Final = 30.0
_PARTIAL_BYTES_MAX: Final = 1024 * 1024
"""An intermediate result of up to this size may be the reduction of many others, and so may use the credit."""

# The backlog holds the small results of quick tasks.
_BACKLOG_SECONDS_MAX: Final = _RECORD_SECONDS / _OVERHEAD_SHARE
"""The small result of a slower task is saved at once."""
_BACKLOG_CALL_BYTES_MAX: Final = 16 * 1024
"""An entry keeps its call in memory. The result of a larger call is saved at once."""
_BACKLOG_PER_TICK: Final = 250
_BACKLOG_AT_EXIT: Final = 1000
_BACKLOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Results that do not fit are not saved."""
_BACKLOG_ENTRY_BYTES: Final = 500
"""The estimated memory of an entry, apart from its call and its result."""

_TICK_SECONDS: Final = 0.25
"""The interval at which the background thread works."""
_IDLE_SECONDS: Final = 30.0
"""After this long without a task, the background thread closes the files and ends."""
_TERMINATION_TIMEOUT_SECONDS: Final = 5.0
_STREAMS_MAX: Final = 16
"""A process that serves more runs than this closes the stream of the oldest."""
_KEY_TOKEN: Final = re.compile(r"[-_]?(?:[0-9a-f]{8}-[0-9a-f-]{27}|[0-9a-f]{32}).*")
"""Matches the end of a key, from its UUID or hash on."""
_ALWAYS: Final = int(Priority.ALWAYS)
"""A plain integer, since the value is used for each task, and looking up a member of an enum is slow."""


class _Stream:
    """The records that this process writes for one run."""

    def __init__(self, destination: bytes) -> None:
        decoded = Destination.decode(destination)
        self.writer = Writer(decoded, functools.partial(_report_failure, decoded))
        self._state_id = records.NO_KEY
        self._lock = threading.Lock()
        with Unobserved():
            self._unrecorded_inputs = observer.memory.subscribe(destination)

    def record_state(self) -> bytes:
        """Returns the id of a state record that covers all inputs which the process may have kept so far."""
        with self._lock:
            if self._unrecorded_inputs:
                # Other threads may append meanwhile, so the queue is not simply copied and cleared.
                inputs = [self._unrecorded_inputs.popleft() for _ in range(len(self._unrecorded_inputs))]
                state = ProcessState(self._state_id, inputs)
                self._state_id = os.urandom(records.KEY_BYTES)
                self.writer.append(RecordKind.STATE, self._state_id, state.encode())
            return self._state_id


class Saver:
    """The streams of a process, and its budget for saving results."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._streams: dict[bytes, _Stream] = {}
        self._backlog: collections.deque[tuple[SaveRequest, bytes, Buffer, float]] = collections.deque()
        """A save request, the first buffer of its call, the pickle of the result, and the task's duration.

        The entries are plain tuples, since each of the quickest tasks creates one.
        """
        self._backlog_bytes = 0
        self._credit_seconds = _DRAW_CREDIT_SECONDS
        self._has_thread = False
        self._was_used = False
        """True if a stream was used since the last tick."""

    def offer(self, request: SaveRequest, call: Received, pieces: Sequence[Buffer], seconds: float) -> None:
        """Saves the result of a task that took `seconds`, now or from the backlog, if that is worth its time."""
        is_small = len(pieces) == 1 and len(pieces[0]) <= records.INLINE_BYTES_MAX
        if is_small and seconds < _BACKLOG_SECONDS_MAX and request.priority != _ALWAYS:
            call_buffer = call if isinstance(call, bytes) else call.pieces()[0]
            if type(call_buffer) is bytes and len(call_buffer) <= _BACKLOG_CALL_BYTES_MAX:
                if self._backlog_bytes < _BACKLOG_BYTES_MAX:
                    self._backlog_bytes += len(call_buffer) + len(pieces[0]) + _BACKLOG_ENTRY_BYTES
                    self._backlog.append((request, call_buffer, pieces[0], seconds))
                return
        size = sum(map(len, pieces))
        if self._try_to_afford(request.priority, size, seconds):
            bundle = bundle_format.running.get()
            modules = list(bundle.sources) if bundle else []
            info = ValueInfo(_find_label(call), seconds, modules)
            self.get_stream(request.destination).writer.append_value(request.value_key, info, pieces)

    def _try_to_afford(self, priority: int, size: int, seconds: float) -> bool:
        """Returns true if a result is to be saved, and charges the credit if the result needs it."""
        cost = _RECORD_SECONDS + size / _BYTES_PER_SECOND
        if priority == Priority.ALWAYS or size <= records.INLINE_BYTES_MAX or cost <= seconds * _OVERHEAD_SHARE:
            return True
        self._credit_seconds = min(self._credit_seconds + seconds * _CREDIT_SHARE, _CREDIT_SECONDS_MAX)
        if priority == Priority.SHARED_DRAW:
            # Such a result may use the reserve, and may overdraw the credit.
            is_affordable = self._credit_seconds > 0
        else:
            is_eligible = priority == Priority.WANTED or size <= _PARTIAL_BYTES_MAX
            is_affordable = is_eligible and self._credit_seconds - cost >= _DRAW_CREDIT_SECONDS
        if is_affordable:
            self._credit_seconds -= cost
        return is_affordable

    def get_stream(self, destination: bytes) -> _Stream:
        """Returns the stream for a run, and makes sure that the background thread is running."""
        self._was_used = True
        stream = self._streams.get(destination)
        if stream is None:
            stream = self._open_stream(destination)
        if not self._has_thread:
            self._start_thread()
        return stream

    def _open_stream(self, destination: bytes) -> _Stream:
        with self._lock:
            # Another thread may have opened it meanwhile.
            if destination not in self._streams:
                if len(self._streams) >= _STREAMS_MAX:
                    oldest = next(iter(self._streams))
                    self._streams.pop(oldest).writer.end_segment()
                    observer.memory.unsubscribe(oldest)
                self._streams[destination] = _Stream(destination)
            return self._streams[destination]

    def _list_writers(self) -> list[Writer]:
        # The copy is atomic, so other threads may open streams meanwhile.
        streams = list(self._streams.values())
        return [stream.writer for stream in streams]

    def _start_thread(self) -> None:
        with self._lock:
            if self._has_thread:
                return
            self._has_thread = True
        _install_sigterm_handler()
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=self._run_periodic_work, name="starling-journal", daemon=True).start()

    def _run_periodic_work(self) -> None:
        """The loop of the background thread, which saves from the backlog, and flushes or syncs the writers."""
        # The observer must not take this thread's file accesses for those of a task.
        observer.this_thread.is_busy = True
        # The first tick syncs. The first upload imports a library and connects, for which there may be no time when
        # the process ends.
        last_sync = time.monotonic() - SYNC_SECONDS
        last_use = time.monotonic()
        while True:
            time.sleep(_TICK_SECONDS)
            self._save_backlog(_BACKLOG_PER_TICK)
            now = time.monotonic()
            writers = self._list_writers()
            if self._was_used:
                last_use = now
                self._was_used = False
            if now - last_sync >= SYNC_SECONDS:
                last_sync = now
                self._stamp_open_files()
                for writer in writers:
                    writer.sync()
            else:
                for writer in writers:
                    writer.flush()
            if now - last_use >= _IDLE_SECONDS:
                break
        # The job may have finished, and open files would keep their disk space. A late record starts a new thread.
        self._has_thread = False
        for writer in self._list_writers():
            writer.end_segment()

    def _stamp_open_files(self) -> None:
        for task in list(observer.running.values()):
            # A long task keeps the background thread alive.
            self._was_used = True
            task.stamp_open_files()

    def _save_backlog(self, count: int) -> None:
        """Saves up to `count` of the oldest results in the backlog."""
        # `popleft` raises `IndexError` once the backlog is empty.
        with contextlib.suppress(IndexError):
            for _ in range(count):
                request, call_buffer, pickled, seconds = self._backlog.popleft()
                self._backlog_bytes -= len(call_buffer) + len(pickled) + _BACKLOG_ENTRY_BYTES
                info = ValueInfo(_find_label(call_buffer), seconds)
                self.get_stream(request.destination).writer.append_value(request.value_key, info, [pickled])
        if not self._backlog:
            # Threads update the sum without a lock, so it may have drifted.
            self._backlog_bytes = 0

    def sync(self, backlog_count: int = _BACKLOG_AT_EXIT) -> None:
        """Saves a part of the backlog, and syncs all writers. Called when the process ends."""
        self._save_backlog(backlog_count)
        for writer in self._list_writers():
            writer.sync()


saver = Saver()


def _find_label(call: Received) -> str:
    """Returns the name in a call's key, without its token and block index.

    It is empty if `call` is only the first buffer, and the key is in another.
    """
    key, _ = task_keys.key_and_options(call)
    if not key:
        return ""
    name = key[0] if type(key) is tuple else key
    return _KEY_TOKEN.sub("", str(name))


def _report_failure(destination: Destination, reason: str) -> None:
    """Sends the client an event which says that this worker cannot save."""
    # With threads as workers, the background thread belongs to none of them, so it reports as the first one.
    worker_id = next(iter(list(thread_context.workers)), None)
    socket = events.current(worker_id)
    socket.log_event(event_format.JOURNAL_TOPIC, [destination.location, destination.run, reason])
    socket.flush()


def _install_sigterm_handler() -> None:
    """Makes SIGTERM wait for the records, unless the program has its own handler, or this is not a worker process."""
    if task_context.process_slot is not None and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        # Only the main thread can set a handler.
        with contextlib.suppress(ValueError):
            signal.signal(signal.SIGTERM, _handle_sigterm)


def _handle_sigterm(number: int, _frame: object) -> None:
    """Saves the whole backlog, and then lets the signal end the process."""
    # The interrupted thread may be in the middle of a record, so another thread does the saving.
    thread = threading.Thread(target=saver.sync, args=(len(saver._backlog),), daemon=True)
    thread.start()
    thread.join(_TERMINATION_TIMEOUT_SECONDS)
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)


def _reset_after_fork() -> None:
    """A child must not write to the segments of its parent."""
    global saver
    saver = Saver()
    if signal.getsignal(signal.SIGTERM) is _handle_sigterm:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


os.register_at_fork(after_in_child=_reset_after_fork)
# The lambda looks up `saver` when the process ends, since a fork replaces it.
atexit.register(lambda: saver.sync())
