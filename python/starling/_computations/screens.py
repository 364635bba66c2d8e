"""Where the automatic bar appears: in a Jupyter kernel's cell, in marimo's, or in a terminal. Nowhere else."""

from __future__ import annotations

import contextlib
import dataclasses
import html
import importlib
import os
import sys
import threading
import unicodedata
import uuid
from typing import Any, Final, Protocol, TextIO

from starling._computations.text import Progress, Summary

_MARKS: Final = 20
_MARKS_COLUMNS_MIN: Final = 70
"""A narrower terminal has room only for the words."""
_DEFAULT_COLUMNS: Final = 80
_ERASE_REST: Final = "\x1b[K"
_LINE: Final = (
    '<div class="tex2jax_ignore mathjax_ignore" style="height:1.6em;line-height:1.6em;overflow:hidden;'
    'white-space:nowrap;text-overflow:ellipsis;opacity:.75">{}</div>'
)
"""VS Code flickers if the height changes. The classes keep a `$` from starting a formula."""
_ADVICE: Final = '<div class="tex2jax_ignore mathjax_ignore">{}</div>'
_MARIMO_OUTPUTS_MAX: Final = 1000


class Screen(Protocol):
    """The place of one blocking call's bar."""

    def draw(self, progress: Progress) -> None: ...

    def finish(self, summary: Summary | None, advice: str | None) -> None:
        """Replaces the bar by these lines, or erases it."""


def find_screen() -> Screen | None:
    """`None` if this thread has none. Another thread's bar would land in any cell, or on the main thread's line."""
    in_marimo = getattr(sys.modules.get("marimo"), "running_in_notebook", None)
    if in_marimo is not None and in_marimo():
        return MarimoCell()
    if threading.current_thread() is not threading.main_thread():
        return None
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    if get_ipython is not None and hasattr(shell := get_ipython(), "kernel"):
        return JupyterCell.of(shell)
    return Terminal(sys.stderr) if _is_terminal(sys.stderr) else None


def _is_terminal(stream: TextIO | None) -> bool:
    try:
        return stream is not None and stream.isatty() and os.environ.get("TERM") != "dumb"
    except (AttributeError, ValueError):
        return False


class Terminal:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._has_bar = False

    def draw(self, progress: Progress) -> None:
        columns = self._columns()
        line = _plain_bar(progress) if columns >= _MARKS_COLUMNS_MIN else progress.text
        self._has_bar = True
        # A line that wraps cannot be overwritten.
        self._write(f"\r{_cut(line, columns - 1)}{_ERASE_REST}")

    def finish(self, summary: Summary | None, advice: str | None) -> None:
        lines = _plain_lines(summary, advice)
        self._write((f"\r{_ERASE_REST}" if self._has_bar else "") + "".join(f"{line}\n" for line in lines))

    def _columns(self) -> int:
        try:
            return os.get_terminal_size(self._stream.fileno()).columns or _DEFAULT_COLUMNS
        except (AttributeError, OSError, ValueError):
            return _DEFAULT_COLUMNS

    def _write(self, text: str) -> None:
        # The terminal may be gone, or its encoding may lack a character.
        with contextlib.suppress(OSError, ValueError):
            if not self._is_in_background():
                self._stream.write(text)
                self._stream.flush()

    def _is_in_background(self) -> bool:
        """Such a job would write over the shell's prompt."""
        try:
            return os.tcgetpgrp(self._stream.fileno()) != os.getpgrp()
        except (AttributeError, OSError, ValueError):
            return False


def _plain_bar(progress: Progress) -> str:
    if progress.fraction is None:
        return progress.text
    return f"[{'#' * int(_MARKS * progress.fraction):{_MARKS}}] {progress.text}"


def _plain_lines(summary: Summary | None, advice: str | None) -> list[str]:
    lines = [] if summary is None else [summary.describe()]
    return lines if advice is None else [*lines, advice]


def _cut(text: str, columns: int) -> str:
    for position, character in enumerate(text):
        columns -= 2 if unicodedata.east_asian_width(character) in "WF" else 1
        if columns < 0:
            return text[:position]
    return text


def _html_bar(progress: Progress) -> str:
    value = "" if progress.fraction is None else f' value="{progress.fraction:.3f}"'
    return _LINE.format(f"<progress{value}></progress> {html.escape(progress.text, quote=False)}")


def _html_lines(summary: Summary | None, advice: str | None) -> str:
    line = "" if summary is None else _LINE.format(html.escape(summary.describe(), quote=False))
    return line + ("" if advice is None else _ADVICE.format(html.escape(advice, quote=False)))


@dataclasses.dataclass
class JupyterCell:
    """The only display of a cell. Its line adds up the cell's slow computations."""

    request: str | None
    """The id of the message that has started the cell."""
    display_id: str | None = None
    summary: Summary | None = None
    advice: str | None = None

    @classmethod
    def of(cls, shell: Any) -> JupyterCell:
        global _last_cell
        request = (getattr(shell, "parent_header", None) or {}).get("header", {}).get("msg_id")
        if _last_cell is None or request is None or _last_cell.request != request:
            _last_cell = cls(request)
        return _last_cell

    def draw(self, progress: Progress) -> None:
        self._show(_html_bar(progress), _plain_bar(progress))

    def finish(self, summary: Summary | None, advice: str | None) -> None:
        if summary is not None:
            self.summary = summary if self.summary is None else self.summary.followed_by(summary)
        self.advice = advice or self.advice
        self._show(_html_lines(self.summary, self.advice), "\n".join(_plain_lines(self.summary, self.advice)))

    def _show(self, markup: str, text: str) -> None:
        ipython: Any = importlib.import_module("IPython.display")
        is_update, self.display_id = self.display_id is not None, self.display_id or uuid.uuid4().hex
        data = {"text/html": markup, "text/plain": text}
        ipython.display(data, raw=True, display_id=self.display_id, update=is_update)


_last_cell: JupyterCell | None = None


class MarimoCell:
    """One of the outputs of a cell. The others stay."""

    def __init__(self) -> None:
        self._marimo: Any = sys.modules["marimo"]
        self._index: int | None = None

    def draw(self, progress: Progress) -> None:
        self._show(_html_bar(progress))

    def finish(self, summary: Summary | None, advice: str | None) -> None:
        self._show(_html_lines(summary, advice))

    def _show(self, markup: str) -> None:
        output = self._marimo.Html(markup)
        # marimo does not tell the number of outputs. It refuses any higher index, and appends at that one.
        for index in range(_MARIMO_OUTPUTS_MAX if self._index is None else self._index, -1, -1):
            with contextlib.suppress(IndexError):
                self._marimo.output.replace_at_index(output, index)
                self._index = index
                return
