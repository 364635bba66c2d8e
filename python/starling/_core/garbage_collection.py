"""Pauses the cyclic garbage collector.

Creating many objects, as for a large graph, triggers repeated collections that scan them all and free nothing.
"""

from __future__ import annotations

import gc


class paused_gc:  # noqa: N801
    """A context manager. If threads overlap, the collector resumes when the first of them leaves."""

    __slots__ = ("_was_enabled",)

    def __enter__(self) -> None:
        self._was_enabled = gc.isenabled()
        if self._was_enabled:
            gc.disable()

    def __exit__(self, *error: object) -> None:
        if self._was_enabled:
            gc.enable()
            self._was_enabled = False

    def __del__(self) -> None:
        # Ctrl-C can land where a `with` statement skips its exit.
        if getattr(self, "_was_enabled", False):
            gc.enable()
