"""Releases the tasks that a call has submitted for itself, if that call raises an error or is interrupted.

Reference counting alone would keep these tasks running: a traceback keeps every frame alive, and an interactive prompt
keeps the last traceback.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task

_IGNORED_INTERRUPTS_MAX: Final = 3
"""The number of further presses of Ctrl-C that are ignored while the tasks are being released."""


class Scope:
    """A context manager that owns the tasks which this thread submits within it. If it ends normally, they pass to the
    enclosing scope, or else to their futures."""

    def __init__(self, session: Session, is_blocking: bool = False) -> None:
        """`is_blocking` means that the user gets no futures of the scope's tasks."""
        self._session = session
        self._thread = threading.get_ident()
        self._parent = session.scopes.current()
        self.is_blocking: bool = is_blocking or (self._parent is not None and self._parent.is_blocking)
        self.first_number: int = next(session._numbers) if self._parent is None else self._parent.first_number
        """The tasks of this scope and of the enclosing ones have higher numbers."""
        self._tasks: list[weakref.ref[Task]] = []

    def __enter__(self) -> None:
        self._session.scopes.by_thread[self._thread] = weakref.ref(self)

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if self._parent is None:
            self._session.scopes.by_thread.pop(self._thread, None)
        else:
            self._session.scopes.by_thread[self._thread] = weakref.ref(self._parent)
        if error_type is not None:
            self._release()
        elif self._parent is not None:
            self._parent._tasks += self._tasks
        else:
            for task in self.owned_tasks():
                task.owner = None

    def _release(self) -> None:
        for _ in range(_IGNORED_INTERRUPTS_MAX):
            with contextlib.suppress(KeyboardInterrupt):
                self._session.release(self.owned_tasks(), lets_calls_finish=True)
                return
        self._session.release(self.owned_tasks(), lets_calls_finish=True)

    def owned_tasks(self) -> list[Task]:
        return [task for reference in self._tasks if (task := reference()) is not None and task.owner is not None]


class Scopes:
    """The open scopes of a session."""

    def __init__(self) -> None:
        self.by_thread: dict[int, weakref.ref[Scope]] = {}
        """The innermost scope of each thread. It is held weakly, since Ctrl-C may skip its exit."""

    def current(self) -> Scope | None:
        reference = self.by_thread.get(threading.get_ident())
        return None if reference is None else reference()

    def is_blocking(self) -> bool:
        return (scope := self.current()) is not None and scope.is_blocking

    def own(self, tasks: Iterable[Task]) -> None:
        """Gives new tasks to this thread's scope, if it has one. Call it before submitting the tasks."""
        # This runs for each task of a graph, so it saves the call of `current`.
        reference = self.by_thread.get(threading.get_ident())
        if reference is not None and (scope := reference()) is not None:
            for task in tasks:
                task.owner = scope._thread
                scope._tasks.append(weakref.ref(task))
