"""The places where the automatic progress bar can appear: a Jupyter cell, a marimo cell, or a terminal.

Each needs its own way to redraw a line without disturbing the program's output. Other destinations, such as a log file,
get no bar.
"""

from __future__ import annotations

import sys
import threading
from typing import Protocol

from starling._computations.screens.jupyter import JupyterBar
from starling._computations.screens.marimo import MarimoCell
from starling._computations.screens.terminal import Terminal, is_terminal
from starling._computations.text import ComputationSummary, Progress


class Screen(Protocol):
    """Draws the progress bar of one blocking call."""

    def draw(self, progress: Progress) -> None: ...

    def release(self) -> None:
        """Undoes what must not outlast the call, in case :meth:`finish` does not follow."""

    def finish(self, summary: ComputationSummary | None, advice: str | None) -> None:
        """Replaces the bar by these lines, or erases it."""


def find_screen(is_for_loop: bool = False) -> Screen | None:
    """Returns the screen of this thread, or `None` if it has none.

    Outside marimo, only the main thread has a screen: another thread's bar would land in an arbitrary cell, or on the
    main thread's line. `is_for_loop` means that the user's code runs while the bar is shown.
    """
    in_marimo = getattr(sys.modules.get("marimo"), "running_in_notebook", None)
    if in_marimo is not None and in_marimo():
        return MarimoCell()
    if threading.current_thread() is not threading.main_thread():
        return None
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    if get_ipython is not None and hasattr(shell := get_ipython(), "kernel"):
        return JupyterBar(shell, is_for_loop)
    return Terminal(sys.stderr) if is_terminal(sys.stderr) and not is_for_loop else None
