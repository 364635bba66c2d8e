"""Finds the program's own tqdm progress bars.

Two bars that redraw their lines would garble each other, so Starling hides its bar while a tqdm bar is open.
"""

from __future__ import annotations

import sys
from typing import Any


def open_tqdm_bars() -> list[Any]:
    """Returns the open tqdm bars that are drawn as text. Widgets, which have a `container`, are left out."""
    instances = getattr(getattr(sys.modules.get("tqdm.std"), "tqdm", None), "_instances", ())
    try:
        bars = list(instances)
    except RuntimeError:
        # Another thread has just opened or closed one.
        return open_tqdm_bars()
    return [bar for bar in bars if not getattr(bar, "disable", True) and not hasattr(bar, "container")]
