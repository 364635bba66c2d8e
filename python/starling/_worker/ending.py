"""Graceful shutdown of a worker process: runs the tasks' `atexit` handlers, and flushes their files."""

from __future__ import annotations

import contextlib
import gc
import io
import os
import socket
import threading
import time
from collections.abc import Callable
from typing import Final

from starling import _os
from starling._dask_compat.private_members import run_exit_handlers

_FINALIZE_SECONDS: Final = 1.0
"""The time for which the interpreter may wait for threads that tasks have left behind."""
_BUFFERED: Final = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)

_cleaning = threading.Lock()


def watch(connection: socket.socket, is_waiting_for_tasks: Callable[[], bool]) -> None:
    """Exits this process when the node closes the connection, unless the main thread is idle and can do so itself. This
    also covers the time before the lifeline pipe has arrived."""

    def end_with_node() -> None:
        _os.wait_for_shutdown(connection)
        while is_waiting_for_tasks():
            time.sleep(0.01)
        if _cleaning.acquire(blocking=False):
            _clean_up()
            os._exit(0)

    threading.Thread(target=end_with_node, name="starling-ending", daemon=True).start()


def finish() -> None:
    """Cleans up on the main thread after the last task. Interpreter finalization then closes whatever is still open."""
    _cleaning.acquire()
    _clean_up()
    exit_timer = threading.Timer(_FINALIZE_SECONDS, os._exit, (0,))
    exit_timer.daemon = True
    exit_timer.start()


def _clean_up() -> None:
    # The interpreter would run them only after all threads have exited.
    run_exit_handlers()
    # When collecting a cycle, it may close a raw file before flushing the buffer that wraps it.
    for file in (each for each in gc.get_objects() if issubclass(type(each), _BUFFERED)):
        # A file may be closed, or wrap any object of the user. The other files must still be flushed.
        with contextlib.suppress(Exception):
            file.flush()
