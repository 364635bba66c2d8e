"""Draws the progress bar in a Jupyter cell, as an updatable display below the cell's earlier output.

Consecutive computations share one display, so that a loop does not fill the cell with summary lines. But a front end
forgets a display at `clear_output`, and puts later output below it. So a call reuses the cell's last display only if
the kernel has sent nothing since.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import importlib
import sys
import time
import uuid
from typing import Any, Final

from starling._computations.screens.formats import html_bar, html_lines, plain_bar, plain_lines
from starling._computations.screens.other_bars import open_tqdm_bars
from starling._computations.text import ComputationSummary, Progress

_MOVE_SECONDS_MIN: Final = 2.0
_MOVE_DIVISOR: Final = 10
"""A loop's bar moves below newer output after `_MOVE_SECONDS_MIN`, or after the loop's elapsed time divided by this
number if that is longer. Moves must be rare, since each leaves an empty display in the notebook."""


@dataclasses.dataclass
class _Display:
    """An updatable output of a cell. Its summary adds up consecutive slow computations with no output between them."""

    request: str | None
    """The id of the message that has started the cell."""
    id: str = dataclasses.field(default_factory=lambda: uuid.uuid4().hex)
    created_at: float = dataclasses.field(default_factory=time.monotonic)
    clear_count: int = dataclasses.field(default_factory=lambda: _clear_count)
    message_count: int | None = None
    """The kernel's message count after this display was last sent. `None` before that, or if there is no count."""
    is_sent: bool = False
    is_buried: bool = False
    """True if the kernel has sent any other output since this display was created."""
    has_bar: bool = False
    summary: ComputationSummary | None = None
    advice: str | None = None


_last_display: _Display | None = None
_clear_count = 0
_watched_shell: object = None


class JupyterBar:
    def __init__(self, shell: Any, is_for_loop: bool) -> None:
        self._shell, self._is_for_loop = shell, is_for_loop
        self._display: _Display | None = None
        self._started_at = time.monotonic()
        _watch_clears(shell)

    def draw(self, progress: Progress) -> None:
        if self._has_other_bar():
            return
        seconds = time.monotonic() - self._started_at
        display = self._find_display(move_after=max(_MOVE_SECONDS_MIN, seconds / _MOVE_DIVISOR))
        if self._is_for_loop and not display.has_bar:
            self._erase_after_cell()
        display.has_bar = True
        self._send(display, html_bar(progress), plain_bar(progress))

    def release(self) -> None:
        """Does nothing, since the bar changes no state of the cell."""

    def finish(self, summary: ComputationSummary | None, advice: str | None) -> None:
        if (summary is None and advice is None) or self._has_other_bar():
            return self._leave_display()
        display = self._find_display(move_after=0)
        if summary is not None:
            display.summary = summary if display.summary is None else display.summary.followed_by(summary)
        display.advice = advice or display.advice
        self._leave_display()

    def _find_display(self, move_after: float) -> _Display:
        """Returns the display to draw on. A loop's display moves below later output after `move_after` seconds."""
        global _last_display
        request = self._request().get("msg_id")
        display = self._display
        if display is None and _last_display is not None and not _last_display.has_bar and request is not None:
            display = None if self._is_buried(_last_display) else _last_display
        if display is not None:
            is_gone = display.request != request or display.clear_count != _clear_count
            may_move = self._is_for_loop and time.monotonic() - display.created_at >= move_after
            if is_gone or (may_move and self._is_buried(display)):
                self._leave_display()
                display = None
        self._display = _last_display = display or _Display(request)
        return self._display

    def _leave_display(self) -> None:
        """Replaces the bar by the display's lines, if it has any."""
        display, self._display = self._display, None
        if display is not None:
            display.has_bar = False
            lines = plain_lines(display.summary, display.advice)
            self._send(display, html_lines(display.summary, display.advice), "\n".join(lines))

    def _erase_after_cell(self) -> None:
        """Erases the bar when the cell ends, since the program may leave its loop but keep the iterator."""

        def erase(*_: object) -> None:
            self._shell.events.unregister("post_run_cell", erase)
            self._leave_display()

        self._shell.events.register("post_run_cell", erase)

    def _is_buried(self, display: _Display) -> bool:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(AttributeError, OSError, ValueError):
                stream.flush()
        if display.is_sent and (display.message_count is None or display.message_count != self._count_messages()):
            display.is_buried = True
        return display.is_buried

    def _send(self, display: _Display, markup: str, text: str) -> None:
        ipython: Any = importlib.import_module("IPython.display")
        self._is_buried(display)
        data = {"text/html": markup, "text/plain": text}
        ipython.display(data, raw=True, display_id=display.id, update=display.is_sent)
        display.is_sent, display.message_count = True, self._count_messages()

    def _count_messages(self) -> int | None:
        return getattr(getattr(self._shell.kernel, "session", None), "message_count", None)

    def _request(self) -> dict[str, Any]:
        header: dict[str, Any] = (getattr(self._shell, "parent_header", None) or {}).get("header", {})
        return header

    def _has_other_bar(self) -> bool:
        """True if this cell has an open tqdm bar, whose line a display would cut in two.

        Bars that an interrupted earlier cell has left open do not count.
        """
        sent = self._request().get("date")
        cell_started = sent.timestamp() if isinstance(sent, datetime.datetime) else 0.0
        return any(getattr(bar, "last_print_t", 0.0) >= cell_started for bar in open_tqdm_bars())


def _watch_clears(shell: Any) -> None:
    global _watched_shell
    if _watched_shell is not shell and hasattr(shell.display_pub, "register_hook"):
        _watched_shell = shell
        shell.display_pub.register_hook(_count_clear)


def _count_clear(message: dict[str, Any]) -> dict[str, Any]:
    global _clear_count
    _clear_count += message.get("msg_type") == "clear_output"
    return message
