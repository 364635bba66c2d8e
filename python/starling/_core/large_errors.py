"""Fetches large errors from the workers, which store them through `error_files.py`.

The scheduler copies an error for every dependent task, and gets it back after a failover, so it keeps only a truncated
form of a large error. The client fetches the full error once, as soon as it learns of the failure, since the worker may
leave.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from starling._core.latch import Latch
from starling._protocol import call_format, plain_pickles, wire
from starling._protocol.error_format import UncutRecordsFile

if TYPE_CHECKING:
    from starling._core.session import Session

_KEPT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Beyond this total, an error is fetched each time that it is read."""
_REQUEST_BYTES_MAX: Final = 8 * 1024 * 1024
_TIMEOUT_SECONDS: Final = 30.0


class _Download:
    def __init__(self, location: UncutRecordsFile) -> None:
        self.location = location
        self.records: bytes | None = None
        self.done = Latch()


class LargeErrors:
    """The downloads of a session. They use one request at a time, since each may make a worker start a process."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._lock = threading.Lock()
        # The failures of a task and of its dependents hold the same download.
        self._kept: weakref.WeakValueDictionary[UncutRecordsFile, _Download] = weakref.WeakValueDictionary()
        self._kept_bytes = 0
        # Finalizers cannot take the lock.
        self._freed_bytes: deque[int] = deque()
        # The queue is bounded: it has at most the kept downloads, and one for each thread that reads an error.
        self._queue: list[_Download] = []
        self._is_fetching = False
        self._reader_thread = 0

    def prefetch(self, location: UncutRecordsFile) -> Callable[[], bytes | None]:
        """Starts a download. Called on the reader thread.

        Returns a function that waits for the error's records, and returns `None` if they are lost.
        """
        self._reader_thread = threading.get_ident()
        with self._lock:
            while self._freed_bytes:
                self._kept_bytes -= self._freed_bytes.popleft()
            download = self._kept.get(location)
            if download is None and self._kept_bytes + location.nbytes <= _KEPT_BYTES_MAX:
                download = self._kept[location] = self._enqueue(location)
                self._kept_bytes += location.nbytes
                weakref.finalize(download, self._freed_bytes.append, location.nbytes)
        return lambda: self._wait(download or self._request(location))

    def _request(self, location: UncutRecordsFile) -> _Download:
        if self._session._is_forked:
            return _Download(location)
        with self._lock:
            return self._enqueue(location)

    def _wait(self, download: _Download) -> bytes | None:
        # The reader thread would wait for itself, and a forked child has no reader thread.
        if threading.get_ident() != self._reader_thread and not self._session._is_forked:
            download.done.wait(_TIMEOUT_SECONDS)
        return download.records

    def _enqueue(self, location: UncutRecordsFile) -> _Download:
        """Queues a download, and starts the download thread if necessary. The caller holds the lock."""
        download = _Download(location)
        if not self._is_fetching:
            try:
                threading.Thread(target=self._fetch_queued, name="starling-errors", daemon=True).start()
            except RuntimeError:
                # The interpreter is exiting, or has too many threads.
                download.done.set()
                return download
            self._is_fetching = True
        self._queue.append(download)
        return download

    def _fetch_queued(self) -> None:
        while batch := self._take_batch():
            # Whatever fails here, the user still gets the truncated error.
            with contextlib.suppress(Exception):
                self._fetch(batch)
            while batch:
                batch.pop().done.set()

    def _take_batch(self) -> list[_Download]:
        """The oldest download, and further ones from the same worker."""
        with self._lock:
            batch, rest = [], []
            nbytes = 0
            for download in self._queue:
                if download.location.worker == self._queue[0].location.worker and nbytes < _REQUEST_BYTES_MAX:
                    batch.append(download)
                    nbytes += download.location.nbytes
                else:
                    rest.append(download)
            self._queue, self._is_fetching = rest, bool(batch)
            return batch

    def _fetch(self, batch: list[_Download]) -> None:
        from starling._core import error_files

        names = [download.location.name for download in batch]
        call = call_format.pickle_call(call_format.pickle_function(error_files.read), (names,), {})
        task = self._session.run_on("large errors", call, {"workers": [batch[0].location.worker]})
        # The session's own waits would tell a worker that this thread's task is blocked.
        answered = Latch()
        task.when_done(answered.set)
        if answered.wait(_TIMEOUT_SECONDS) and task._value is not None:
            contents = plain_pickles.loads(wire.pieces_of(task._value)[0])
            for download, records in zip(batch, contents, strict=True):
                if isinstance(records, bytes) and len(records) == download.location.nbytes:
                    download.records = records
