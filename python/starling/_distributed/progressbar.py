"""The classes of `distributed.diagnostics.progressbar`. Libraries override their `_draw_bar` and `_draw_stop`."""

from __future__ import annotations

import asyncio
import html
import importlib
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from starling._core import event_loop, open_clients
from starling._core.callbacks import wait_for_callback
from starling._core.durations import seconds
from starling._core.task import FINISHED
from starling.future import Future, _notify_when_done


class ProgressBar:
    """Reports the counts of `all` and `remaining` tasks at each interval, until all have finished or one has failed.

    `keys` are futures, or the keys of futures of the current client. `scheduler` and `complete` are ignored: the client
    knows the state of its futures, and counts no other tasks.
    """

    def __init__(
        self, keys: Iterable[Any], scheduler: object = None, interval: float | str = "100ms", complete: bool = True
    ) -> None:
        futures = (key if isinstance(key, Future) else Future(key, open_clients.get()) for key in keys)
        self._futures = {future.key: future for future in futures}
        self.keys = set(self._futures)
        self.scheduler, self.interval, self.complete = scheduler, seconds(interval), complete
        self._start_time = time.monotonic()

    @property
    def elapsed(self) -> float:
        """The seconds since the bar was created."""
        return time.monotonic() - self._start_time

    async def listen(self) -> None:
        """Draws the bar until the end."""
        futures = list(self._futures.values())
        done = asyncio.ensure_future(wait_for_callback(lambda wake: _notify_when_done(futures, len(futures), wake)))
        try:
            while self._update():
                await asyncio.wait([done], timeout=self.interval)
        finally:
            done.cancel()

    def _update(self) -> bool:
        """Draws the present state. Returns false at the end."""
        remaining = [future for future in self._futures.values() if future.status != FINISHED]
        response = {"all": self._count(self.keys), "remaining": self._count([future.key for future in remaining])}
        if failed := next((future for future in remaining if future._task.failure is not None), None):
            response |= {"status": "error", "exception": failed._exception(), "key": failed.key}
        else:
            response["status"] = "running" if remaining else "finished"
        self._last_response, self.status = response, response["status"]
        self._draw_bar(**response)
        if self.status == "running":
            return True
        # A bar that stays on the screen must not keep results in memory.
        self._futures = {}
        self._draw_stop(**response)
        return False

    def _count(self, keys: Any) -> Any:
        return len(keys)

    def _draw_bar(self, remaining: Any, all: Any, **kwargs: Any) -> None:
        raise NotImplementedError

    def _draw_stop(self, **kwargs: Any) -> None:
        """Called once, after the last `_draw_bar`."""


class TextProgressBar(ProgressBar):
    """A bar on standard output. With `start`, the constructor returns at the end."""

    def __init__(
        self,
        keys: Iterable[Any],
        scheduler: object = None,
        interval: float | str = "100ms",
        width: int = 40,
        loop: object = None,
        complete: bool = True,
        start: bool = True,
        **kwargs: Any,
    ) -> None:
        super().__init__(keys, scheduler, interval, complete)
        self.width, self.loop = width, loop or event_loop.shared_loop()
        if start:
            # A task that waits here has to free its slot.
            session = next((future._task._session for future in self._futures.values()), None)
            event_loop.run_on(event_loop.shared_loop(), self.listen, *([session.wait_for] if session else []))

    def _draw_bar(self, remaining: int, all: int, **kwargs: Any) -> None:
        fraction = 1 - remaining / all if all else 1
        marks = "#" * int(self.width * fraction)
        sys.stdout.write(f"\r[{marks:{self.width}}] | {int(100 * fraction)}% Completed | {self.elapsed:4.1f}s")
        sys.stdout.flush()

    def _draw_stop(self, **kwargs: Any) -> None:
        sys.stdout.write("\n")


class MultiProgressBar(ProgressBar):
    """A bar whose counts are dicts by group. `group_by` is `"prefix"`, or a function of the key."""

    def __init__(
        self,
        keys: Iterable[Any],
        scheduler: object = None,
        *,
        group_by: str | Callable[[Any], Any] | None = "prefix",
        interval: float | str = "100ms",
        complete: bool = False,
        **kwargs: Any,
    ) -> None:
        if not callable(group_by) and group_by not in (None, "prefix"):
            raise ValueError(f"group_by is {group_by!r}: pass 'prefix' or a function")
        super().__init__(keys, scheduler, interval, complete)
        self.group_by = group_by if callable(group_by) else importlib.import_module("dask.utils").key_split
        self._groups = {key: self.group_by(key) for key in self.keys}

    def _count(self, keys: Any) -> Any:
        counts = Counter(map(self._groups.__getitem__, keys))
        return {group: counts[group] for group in self._groups.values()}


class _Widget(ProgressBar):
    """Bars of ipywidgets, which run from the moment that they are displayed."""

    def _create_widget(self, groups: Iterable[Any]) -> None:
        widgets = importlib.import_module("ipywidgets")
        self.elapsed_time = widgets.HTML()
        self.bars = {group: widgets.FloatProgress(min=0, max=1) for group in groups}
        self.bar_texts = {group: widgets.HTML() for group in self.bars}
        rows = [widgets.HBox([self.bars[group], self.bar_texts[group]]) for group in self.bars]
        self.widget = widgets.VBox([self.elapsed_time, *rows])

    def _ipython_display_(self, **kwargs: Any) -> None:
        event_loop.shared_loop().add_callback(self.listen)
        importlib.import_module("IPython.display").display(self.widget, **kwargs)

    def _draw_bar(self, remaining: Any, all: Any, **kwargs: Any) -> None:
        self.elapsed_time.value = f"<b>Computing:</b> {self.elapsed:.1f}s"
        for group, bar in self.bars.items():
            total, pending = (all[group], remaining[group]) if isinstance(all, dict) else (all, remaining)
            bar.value = 1 - pending / total if total else 1
            self.bar_texts[group].value = html.escape(f"{total - pending} / {total} {group}".strip())

    def _draw_stop(self, **kwargs: Any) -> None:
        error = kwargs.get("exception")
        outcome = "Finished" if error is None else f"Exception {html.escape(repr(error))}"
        self.elapsed_time.value = f"<b>{outcome}:</b> {self.elapsed:.1f}s"
        for bar in self.bars.values():
            bar.bar_style = "success" if bar.value == 1 else "danger"


class ProgressWidget(_Widget):
    """One bar for a notebook. It needs ipywidgets."""

    def __init__(
        self,
        keys: Iterable[Any],
        scheduler: object = None,
        interval: float | str = "100ms",
        complete: bool = False,
        loop: object = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(keys, scheduler, interval, complete)
        self._create_widget([""])
        self.bar, self.bar_text = self.bars[""], self.bar_texts[""]


class MultiProgressWidget(_Widget, MultiProgressBar):
    """A bar for each group, for a notebook. It needs ipywidgets."""

    def __init__(self, keys: Iterable[Any], scheduler: object = None, minimum: int = 0, **kwargs: Any) -> None:
        super().__init__(keys, scheduler, **kwargs)
        self._create_widget(group for group, _ in Counter(self._groups.values()).most_common())
