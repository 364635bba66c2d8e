"""`Latch`: an event that is safe against Ctrl-C.

The user's threads wait on latches that the reader thread sets. If an interrupt could make `set` hang, the whole client
would hang.
"""

from __future__ import annotations

import queue


class Latch:
    """Like a `threading.Event` that is never cleared, and faster.

    An event has a lock that is taken and released by Python code. A `KeyboardInterrupt` in between leaves it locked,
    and the thread that sets the event then hangs. All state here is changed by single calls into C.
    """

    __slots__ = ("_is_set", "_signals")

    def __init__(self) -> None:
        self._is_set = False
        self._signals: queue.SimpleQueue[bool] = queue.SimpleQueue()

    def set(self) -> None:
        self._is_set = True
        self._signals.put(True)

    def is_set(self) -> bool:
        return self._is_set

    def wait(self, timeout: float | None = None) -> bool:
        if self._is_set:
            return True
        try:
            return self._signals.get(timeout=timeout and max(timeout, 0))
        except queue.Empty:
            return False
        finally:
            # Another thread may be waiting too.
            if self._is_set:
                self._signals.put(True)
