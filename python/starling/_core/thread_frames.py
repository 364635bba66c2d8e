"""Reads the stacks of other threads.

`sys._current_frames` can deadlock if the garbage collector runs during the call, so this wrapper pauses the collector.
"""

from __future__ import annotations

import sys
from types import FrameType
from typing import Final

from starling._core.garbage_collection import paused_gc

HOLDS_GIL: Final = "(holds the GIL)"
"""In a profile, marks the time in which a task has kept all other threads of its process from running."""


def current_frames() -> dict[int, FrameType]:
    """The innermost frame of each thread, by its id.

    Python 3.11 may collect garbage while it holds the lock of its list of threads. If a finalizer then yields the GIL
    to a thread that starts another, the whole process hangs.
    """
    with paused_gc():
        return sys._current_frames()
