"""Counts the requests of a process for the dashboard. `crates/pyhost/src/store_traffic.rs` is the other side."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from starling._core import task_context

_REPORT_SECONDS: Final = 1.0


@dataclasses.dataclass
class _Counters:
    seconds: float = 0.0
    waiting_seconds: float = 0.0
    request_seconds: float = 0.0
    bytes_read: int = 0
    bytes_written: int = 0
    throttled: int = 0


class Traffic:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.in_flight = 0
        self.waiting_tasks = 0
        self._waiting_with_turn = 0
        self._is_turn_taken = True
        self._lock = threading.Lock()
        self._counters = _Counters()
        self._counted_at = time.monotonic()
        # Set while a thread sends the reports.
        self._report: Callable[[Mapping[str, float]], None] | None = None

    @contextlib.contextmanager
    def request(self) -> Iterator[None]:
        with self._lock:
            self._count_time()
            self.in_flight += 1
        try:
            yield
        finally:
            with self._lock:
                self._count_time()
                self.in_flight -= 1

    @contextlib.contextmanager
    def waiting(self, keeps_turn: bool) -> Iterator[None]:
        """For the thread of a task."""
        with self._lock:
            self._count_time()
            self._start_reports()
            self.waiting_tasks += 1
            self._waiting_with_turn += keeps_turn
        try:
            yield
        finally:
            with self._lock:
                self._count_time()
                self.waiting_tasks -= 1
                self._waiting_with_turn -= keeps_turn

    def note_turn(self, is_taken: bool) -> None:
        with self._lock:
            self._count_time()
            self._is_turn_taken = is_taken

    def add(self, bytes_read: int = 0, bytes_written: int = 0, throttled: int = 0) -> None:
        with self._lock:
            self._counters.bytes_read += bytes_read
            self._counters.bytes_written += bytes_written
            self._counters.throttled += throttled

    def _count_time(self) -> None:
        now = time.monotonic()
        seconds = now - self._counted_at
        self._counted_at = now
        self._counters.seconds += seconds
        self._counters.request_seconds += seconds * self.in_flight
        if self._waiting_with_turn or (self.waiting_tasks and not self._is_turn_taken):
            self._counters.waiting_seconds += seconds

    def _start_reports(self) -> None:
        slot = task_context.current_slot()
        report = None if slot is None else slot.traffic_reporter()
        if report is None:
            return
        if self._report is None:
            self._counters = _Counters()
            threading.Thread(target=self._send_reports, name="starling-traffic", daemon=True).start()
        self._report = report

    def _send_reports(self) -> None:
        while True:
            cpu_seconds = time.process_time()
            time.sleep(_REPORT_SECONDS)
            with self._lock:
                self._count_time()
                counters = self._counters
                self._counters = _Counters()
                report = self._report
                if report is None or not (counters.request_seconds or self.waiting_tasks):
                    self._report = None
                    return
            # A library that decodes within its read keeps the core busy too.
            idle_seconds = max(0.0, counters.seconds - (time.process_time() - cpu_seconds))
            counters.waiting_seconds = min(counters.waiting_seconds, idle_seconds)
            report(dataclasses.asdict(counters))


traffic: Final = Traffic()
os.register_at_fork(after_in_child=traffic.reset)
