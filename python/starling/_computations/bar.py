"""`Bar`: the automatic progress bar of one blocking call.

The calling thread draws the bar itself, by waking up from its wait at intervals. So no extra thread writes to the
screen, and a call that ends within `DELAY_SECONDS` draws no bar.
"""

from __future__ import annotations

import functools
import math
import threading
import time
import warnings
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from starling import _fallbacks
from starling._computations.live import COUNTED_SECONDS_MIN, LiveComputation
from starling._computations.repeated_reads import FileFinder, noticeable_read_seconds
from starling._core.latch import Latch
from starling._core.task import PENDING, Task
from starling._settings.config import own_setting

if TYPE_CHECKING:
    from starling._computations.screens import Screen

DELAY_SECONDS: Final = 2.0
_REDRAW_SECONDS: Final = 0.5
_FINAL_COUNTS_SECONDS: Final = 1.0
"""How long a result may be delayed to fetch the counts for the summary line. No counts arrive during an election."""
_SETTING: Final = "starling.progress"
_IS_ON: Final = {
    **dict.fromkeys(("none", "true", "on", "yes", "1"), True),
    **dict.fromkeys(("false", "off", "no", "0"), False),
}


class Bar:
    """Shows the progress of the call's own computation, or else of the computations of the awaited tasks."""

    _has_drawn = False
    _earlier: frozenset[LiveComputation] = frozenset()
    """The computations whose results the shown computations have waited for, such as an earlier `persist`."""
    _unlisted: LiveComputation | None = None
    """Counts the awaited tasks, if some belong to no computation."""

    def __init__(self, computation: LiveComputation | None, tasks: Iterable[Task] = ()) -> None:
        self._own = computation
        self._computations = [] if computation is None else [computation]
        self._tasks = tasks
        self._thread = threading.get_ident()
        self._started_at = time.monotonic()
        self._draws_at = self._started_at + DELAY_SECONDS

    @property
    def is_active(self) -> bool:
        """False after the call has ended, and on other threads, which may inherit the bar with the context."""
        return self._thread == threading.get_ident() and (self._own is None or self._own.ended_at is None)

    def wait(self, event: threading.Event | Latch, timeout: float | None) -> bool:
        """Like `event.wait(timeout)`."""
        if not self.is_active:
            return event.wait(timeout)
        ends_at = math.inf if timeout is None else time.monotonic() + timeout
        while self._draws_at < ends_at:
            if (now := time.monotonic()) >= self._draws_at:
                self._draw()
            elif event.wait(self._draws_at - now):
                return True
        return event.wait(None if timeout is None else max(ends_at - time.monotonic(), 0))

    @functools.cached_property
    def _screen(self) -> Screen | None:
        screen = self._find_screen()
        return screen if screen is not None and _is_enabled() else None

    def _find_screen(self) -> Screen | None:
        # Most processes never draw, and need not import the screens.
        from starling._computations.screens import find_screen

        return find_screen()

    def _draw(self) -> None:
        self._draws_at = math.inf
        with _fallbacks.optional("the progress bar"):
            if self._screen is not None and self._find_computations():
                from starling._computations.text import describe_progress

                self._has_drawn = True
                self._screen.draw(describe_progress(self._computations, list(self._earlier)))
                self._draws_at = time.monotonic() + _REDRAW_SECONDS

    def _find_computations(self) -> bool:
        if not self._computations:
            tasks = self._tasks = list(self._tasks)
            if (found := computations_of(tasks)) is None:
                from starling._computations.awaited_tasks import start_counting

                self._unlisted = start_counting(tasks, self._started_at)
                found = {self._unlisted}
            self._computations = list(found)
        return self._add_earlier()

    def _add_earlier(self) -> bool:
        """Includes the computations that produce the inputs. Returns whether there is anything to show."""
        for computation in self._computations:
            self._earlier |= computation.earlier.difference(self._computations)
        return bool(self._computations)

    def close(self, find_files: FileFinder | None = None) -> None:
        """Replaces the bar by a summary line if the computations have ended, and otherwise erases it."""
        self._thread, tasks, self._tasks = 0, self._tasks, ()
        if self._unlisted is not None:
            from starling._computations.awaited_tasks import outcome_of

            self._unlisted.end(outcome_of(list(tasks)) or "released")
        may_advise = find_files is not None and self._computations[0].seconds >= COUNTED_SECONDS_MIN
        if self._has_drawn or may_advise:
            with _fallbacks.optional("the progress bar"):
                if self._screen is not None:
                    self._finish(self._screen, find_files)

    def _finish(self, screen: Screen, find_files: FileFinder | None) -> None:
        from starling._computations.text import ComputationSummary, printable

        computations = self._computations
        is_abandoned = self._unlisted is not None and self._unlisted.outcome == "released"
        if is_abandoned or any(computation.ended_at is None for computation in computations):
            return screen.finish(None, None)
        # Ctrl-C may end the wait below.
        screen.release()
        # After Ctrl-C, do not make the user wait for the final counts.
        for log in {each.log for each in computations if each.outcome != "cancelled" and each.number_field}:
            log.monitor.refresh(_FINAL_COUNTS_SECONDS)
        advice = None if find_files is None else _advise(computations[0], find_files)
        if self._has_drawn or advice is not None:
            earlier = [computation for computation in self._earlier if computation.ended_at is not None]
            screen.finish(
                ComputationSummary.of(computations, earlier) if self._has_drawn else None, advice and printable(advice)
            )


def computations_of(tasks: Iterable[Task]) -> set[LiveComputation] | None:
    """Returns the computations of the tasks, or `None` if a pending task belongs to no computation."""
    found: set[LiveComputation] = set()
    for task in tasks:
        # A task that two computations have returned is counted by the first.
        if first := task.computations[:1]:
            found.update(first)
        elif task.status == PENDING:
            return None
    return found


def _advise(computation: LiveComputation, find_files: FileFinder) -> str | None:
    if computation.counts is None or computation.outcome != "finished":
        return None
    if (seconds := noticeable_read_seconds(computation.counts)) is None or (files := find_files()) is None:
        return None
    return computation.log.repeated_reads.add(files, seconds)


def _is_enabled() -> bool:
    setting = own_setting(_SETTING)
    if (is_on := _IS_ON.get(str(setting).lower())) is None:
        warnings.warn(f"the setting {_SETTING} is {setting!r}, which has no effect: use true or false", stacklevel=1)
    return is_on is not False
