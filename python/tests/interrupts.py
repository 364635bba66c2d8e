"""Interrupts the main thread as Ctrl-C does."""

import contextlib
import signal
import sys
import threading

import pytest
from waiting import until

from starling._core.latch import Latch


def is_main_thread_waiting():
    return sys._current_frames()[threading.main_thread().ident].f_code is Latch.wait.__code__


@contextlib.contextmanager
def interrupted_when(condition):
    """The block must end by the `KeyboardInterrupt` that comes once the condition holds, and the client waits.
    The result of `as` keeps that exception with all its frames, as a prompt does."""

    def interrupt():
        try:
            until(lambda: condition() and is_main_thread_waiting())
        finally:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    thread = threading.Thread(target=interrupt, daemon=True)
    try:
        thread.start()
        with pytest.raises(KeyboardInterrupt) as caught:
            yield caught
    finally:
        thread.join()
        signal.signal(signal.SIGINT, previous)
