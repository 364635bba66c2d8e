"""Handles the signals that a batch system sends to all processes of a job. The node acts on them, and tasks
continue."""

from __future__ import annotations

import os
import signal
import threading
from typing import Any, Final

from starling import _os

_SIGNALS: Final = (signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU)

received: list[int] = []
"""The last of these signals since the running task began, if there was one."""
_original_handlers: dict[int, Any] = {}
"""The signal handlers that `install` replaced."""
_forking = threading.local()


def install() -> None:
    """Catches the signals for which user code has set no handler. They are not ignored, because subprocesses of tasks
    would inherit `SIG_IGN`. Forked children get the original handlers back."""
    for number in _SIGNALS:
        if signal.getsignal(number) in (signal.SIG_DFL, signal.default_int_handler):
            _original_handlers[number] = signal.signal(number, _record)
            signal.siginterrupt(number, False)
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_restore)


def _block() -> None:
    """Delays the signals during a fork, since one that is sent to the child before `_restore` would be lost."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _restore() -> None:
    # The forking thread is the child's main thread, so it may set handlers.
    received.clear()
    for number, action in _original_handlers.items():
        if signal.getsignal(number) is _record:
            signal.signal(number, action)
    _unblock()


def _record(number: int, _frame: object) -> None:
    received[:] = [number]


def end_process_if_received() -> None:
    """Called after a task fails. A signal may have killed one of its subprocesses, so instead of reporting the failure,
    this process exits and the task is rerun."""
    for number in received:
        # SIGXCPU would dump core.
        ending = signal.SIGKILL if number == signal.SIGXCPU else number
        # Python's own function works only on the main thread.
        _os.libc.signal(ending, None)
        os.kill(os.getpid(), ending)
