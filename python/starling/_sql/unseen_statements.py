"""Keeps the writing statements of an asynchronous client alive, so that closing the client can wait for them."""

from __future__ import annotations

import contextlib
import logging
import sys
import threading
from typing import TYPE_CHECKING, Final

from starling._core.task import Task
from starling._sql.arrow_exchange import notes_of

if TYPE_CHECKING:
    from starling.query import Query

logger: Final = logging.getLogger("starling.sql")

_ENDED_MAX: Final = 100
"""So many statements that have ended are kept for their errors and warnings. Those of further ones are logged."""


class UnseenStatements:
    """The statements that write, and whose outcome the program has not seen yet."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._running: list[Query] = []
        self._ended: list[Query] = []

    def add(self, query: Query, task: Task) -> None:
        """Keeps a statement until its task is done, and after that if it has an error or warnings."""
        with self._lock:
            self._running.append(query)
        task.when_done(lambda: self._note_end(query, task))

    def _note_end(self, query: Query, task: Task) -> None:
        problems = [task.failure.text] if task.failure else notes_of(task).warnings
        with self._lock:
            if query not in self._running:
                return
            self._running.remove(query)
            if problems and len(self._ended) < _ENDED_MAX:
                self._ended.append(query)
                return
        for problem in problems:
            logger.error("a statement that was not awaited has reported: %s", problem)

    def discard(self, query: Query) -> None:
        """Forgets a statement that was cancelled, or whose outcome the program has got."""
        with self._lock:
            for queries in (self._running, self._ended):
                if query in queries:
                    queries.remove(query)

    def cancel_all(self) -> None:
        """Cancels the statements that are still running."""
        with self._lock:
            queries = list(self._running)
        for query in queries:
            query.cancel()

    def finish_at_exit(self) -> None:
        """Like :meth:`finish`, but raises nothing. If Ctrl-C has ended the program, it cancels the statements."""
        if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1"):
            self.cancel_all()
        try:
            with contextlib.suppress(KeyboardInterrupt):
                self.finish()
        except Exception as error:
            logger.error("a statement that was not awaited has reported: %s", error)

    def finish(self) -> None:
        """Waits for all statements, and then raises the first error. Further errors are logged. An interrupt cancels
        all statements."""
        with self._lock:
            queries = [*self._ended, *self._running]
        first_error = None
        for query in queries:
            try:
                query._finish()
            except Exception as error:
                if first_error is None:
                    first_error = error
                else:
                    logger.error("a statement that was not awaited has reported: %s", error)
            except BaseException:
                self.cancel_all()
                raise
        if first_error is not None:
            raise first_error
