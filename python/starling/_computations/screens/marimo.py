"""Draws the progress bar in a marimo cell.

marimo does not use IPython's displays. The bar is appended to the cell's list of outputs, and is then replaced by
index.
"""

from __future__ import annotations

import contextlib
import sys
from typing import Any, Final

from starling._computations.screens.formats import html_bar, html_lines
from starling._computations.text import ComputationSummary, Progress

_MARIMO_OUTPUTS_MAX: Final = 1000


class MarimoCell:
    """Shows the bar as one of the outputs of a cell, and leaves the other outputs unchanged."""

    def __init__(self) -> None:
        self._marimo: Any = sys.modules["marimo"]
        self._index: int | None = None

    def draw(self, progress: Progress) -> None:
        self._show(html_bar(progress))

    def release(self) -> None:
        """Does nothing, since the bar changes no state of the cell."""

    def finish(self, summary: ComputationSummary | None, advice: str | None) -> None:
        self._show(html_lines(summary, advice))

    def _show(self, markup: str) -> None:
        output = self._marimo.Html(markup)
        # marimo does not expose the number of outputs. It appends at that index, and refuses any higher index.
        for index in range(_MARIMO_OUTPUTS_MAX if self._index is None else self._index, -1, -1):
            with contextlib.suppress(IndexError):
                self._marimo.output.replace_at_index(output, index)
                self._index = index
                return
