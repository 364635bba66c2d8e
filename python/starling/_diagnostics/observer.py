"""Polls the cluster for the changes that scheduler plugins observe."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Collection
from typing import Any

from starling._core.session import Session
from starling._diagnostics.events import EventReader
from starling._diagnostics.task_stream import TaskStreamReader


@dataclasses.dataclass
class ClusterChanges:
    """What has happened between two reads."""

    added_workers: list[str]
    removed_workers: list[str]
    tasks: list[dict[str, Any]]
    events: list[tuple[str, Any]]


class Observer:
    """Reads only what some hook needs."""

    def __init__(self, session: Session) -> None:
        self._session, self._lock = session, threading.Lock()
        self._workers: set[str] | None = None
        self._tasks: TaskStreamReader | None = None
        self._events: EventReader | None = None

    def follow(self, hooks: Collection[str]) -> None:
        """Tracks only the state that these hooks need. Newly added hooks see changes from now on."""
        with self._lock:
            if "add_worker" not in hooks and "remove_worker" not in hooks:
                self._workers = None
            elif self._workers is None:
                self._workers = self._addresses()
            self._tasks = (self._tasks or TaskStreamReader(self._session)) if "transition" in hooks else None
            self._events = (self._events or EventReader(self._session)) if "log_event" in hooks else None

    def read(self) -> ClusterChanges:
        """The changes since the last call."""
        with self._lock:
            tasks = self._tasks.read() if self._tasks else []
            events = self._events.read() if self._events else []
            if self._workers is None:
                return ClusterChanges([], [], tasks, events)
            before, self._workers = self._workers, self._addresses()
            return ClusterChanges(sorted(self._workers - before), sorted(before - self._workers), tasks, events)

    def _addresses(self) -> set[str]:
        return {worker["address"] for worker in self._session.rpc("workers")}
