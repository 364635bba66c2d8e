"""`IterationBar`: the progress bar of `as_completed` in a notebook, which stays visible while the loop's body runs.

Terminals do not get this bar, since the body may do anything to the screen.
"""

from __future__ import annotations

import contextlib
import math
import queue
import threading
import time
import weakref
from typing import TYPE_CHECKING, Final, TypeVar

from starling._computations.awaited_tasks import start_counting
from starling._computations.bar import Bar, computations_of
from starling._computations.screens import Screen, find_screen
from starling._core.task import Task

if TYPE_CHECKING:
    from starling.future import as_completed

_T = TypeVar("_T")
_RECOUNT_SECONDS: Final = 2.0
"""The futures that the loop adds are counted after at most this time."""


class IterationBar(Bar):
    """The progress bar of a loop over `as_completed`. It keeps neither the iterator nor its futures alive."""

    def __init__(self, iterator: as_completed) -> None:
        super().__init__(None)
        self._iterator = weakref.ref(iterator)
        self._known_tasks: weakref.WeakSet[Task] = weakref.WeakSet(iterator._pending_tasks())
        self._counted_futures = 0
        """The number of futures that had been added to the iterator at the last count."""
        self._counted_at = -math.inf

    def get(self, completed: queue.SimpleQueue[_T], timeout: float | None) -> _T:
        """Like `completed.get(timeout=timeout)`."""
        ends_at = math.inf if timeout is None else time.monotonic() + timeout
        while self.is_active and self._draws_at < ends_at:
            with contextlib.suppress(queue.Empty):
                return completed.get(timeout=max(self._draws_at - time.monotonic(), 0))
            self._draw()
        return completed.get(timeout=None if timeout is None else max(ends_at - time.monotonic(), 0))

    def draw_if_due(self) -> None:
        if time.monotonic() >= self._draws_at and self.is_active:
            self._draw()

    def end(self) -> None:
        """Closes the bar after the last future, or erases it after an error."""
        iterator = self._iterator()
        if iterator is not None and iterator.is_empty():
            self._tasks = list(self._known_tasks)
            self.close()
        else:
            self.abandon()

    def abandon(self) -> None:
        """Erases the bar. A finalizer may call this."""
        if self._unlisted is not None:
            self._unlisted.end("released")
        is_own_thread, self._thread = self._thread == threading.get_ident(), 0
        if self._has_drawn and is_own_thread and self._screen is not None:
            # A finalizer has no caller to raise to, and the program may have closed or replaced its output.
            with contextlib.suppress(Exception):
                self._screen.finish(None, None)

    def _find_screen(self) -> Screen | None:
        return find_screen(is_for_loop=True)

    def _find_computations(self) -> bool:
        iterator = self._iterator()
        is_due = time.monotonic() - self._counted_at >= _RECOUNT_SECONDS
        if iterator is not None and iterator._added_count != self._counted_futures and is_due:
            self._counted_futures, self._counted_at = iterator._added_count, time.monotonic()
            self._count(iterator._pending_tasks())
        return self._add_earlier()

    def _count(self, pending: list[Task]) -> None:
        self._known_tasks.update(pending)
        if self._unlisted is None and (found := computations_of(pending)) is not None:
            self._computations = list(found.union(self._computations))
        elif tasks := list(self._known_tasks):
            replaced = self._unlisted
            self._unlisted = start_counting(tasks, self._started_at, max(self._counted_futures - len(tasks), 0))
            self._computations, self._earlier = [self._unlisted], frozenset()
            if replaced is not None:
                self._unlisted.counts = replaced.counts
                replaced.end("released")
