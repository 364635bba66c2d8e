"""Finds the program's own progress bars, which redraw their lines, and beside which Starling's stays away."""

from __future__ import annotations

import sys
from typing import Any


def open_tqdm_bars() -> list[Any]:
    """Those that are drawn as text. A widget has a `container`."""
    instances = getattr(getattr(sys.modules.get("tqdm.std"), "tqdm", None), "_instances", ())
    try:
        bars = list(instances)
    except RuntimeError:
        # Another thread has just opened or closed one.
        return open_tqdm_bars()
    return [bar for bar in bars if not getattr(bar, "disable", True) and not hasattr(bar, "container")]
