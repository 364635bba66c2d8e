"""The keys that a program chooses by hand, where several clients use one session."""

from __future__ import annotations

import uuid
import weakref
from typing import Any

from starling._core.session import Session, Task, with_suffix


class KeyScope:
    """A key means the same task for all clients of the session."""

    def resolve(self, key: Any) -> Any:
        """The key by which the session knows this client's task of that name."""
        return key

    def add(self, task: Task) -> None:
        """Notes that this client has chosen the task's key."""
        task.is_named = True


class PrivateKeyScope(KeyScope):
    """For a client that a task makes: its answers must not depend on the other tasks of its process."""

    def __init__(self, session: Session) -> None:
        self._session, self._suffix = session, uuid.uuid4().hex
        self._tasks: weakref.WeakSet[Task] = weakref.WeakSet()

    def resolve(self, key: Any) -> Any:
        holder, private = self._session.find(key), with_suffix(key, self._suffix)
        return private if (holder and holder not in self._tasks) or self._session.find(private) else key

    def add(self, task: Task) -> None:
        super().add(task)
        self._tasks.add(task)
