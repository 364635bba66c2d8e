"""Namespaces for user-chosen task keys, for when several clients share one session.

The clients that tasks create in a worker process share that process's session. Without a private namespace, two
unrelated tasks that choose the same key would get each other's results.
"""

from __future__ import annotations

import uuid
import weakref
from typing import Any

from starling._core.keys import with_suffix
from starling._core.session import Session
from starling._core.task import Task


class KeyScope:
    """The default scope: a key refers to the same task for all clients of the session."""

    def resolve(self, key: Any) -> Any:
        """Translates this client's key to the key that the session uses."""
        return key

    def add(self, task: Task) -> None:
        """Records that this client chose the task's key."""
        task.is_named = True


class PrivateKeyScope(KeyScope):
    """The scope of a client created inside a task, whose results must not depend on other tasks in the process."""

    def __init__(self, session: Session) -> None:
        self._session, self._suffix = session, uuid.uuid4().hex
        self._tasks: weakref.WeakSet[Task] = weakref.WeakSet()

    def resolve(self, key: Any) -> Any:
        holder, private = self._session.find(key), with_suffix(key, self._suffix)
        return private if (holder and holder not in self._tasks) or self._session.find(private) else key

    def add(self, task: Task) -> None:
        super().add(task)
        self._tasks.add(task)
