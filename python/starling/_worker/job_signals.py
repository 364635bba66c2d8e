"""The signals that a batch system sends to all processes of a job. The node acts on them, and tasks go on."""

from __future__ import annotations

import os
import signal
from typing import Final

from starling import _os

_SIGNALS: Final = (signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU)

received: list[int] = []
"""The last of these signals since the running task began, if there was one."""


def install() -> None:
    """Catches the signals for which the user's code has not chosen an action. They are not ignored, because the
    programs that tasks start would inherit that."""
    for number in _SIGNALS:
        if signal.getsignal(number) in (signal.SIG_DFL, signal.default_int_handler):
            signal.signal(number, _record)
            signal.siginterrupt(number, False)


def _record(number: int, _frame: object) -> None:
    received[:] = [number]


def end_process_if_received() -> None:
    """For a task that has failed. A signal may have ended a program that it had started, so the failure is not
    reported. The process ends instead, and the task runs again."""
    for number in received:
        # SIGXCPU would dump core.
        ending = signal.SIGKILL if number == signal.SIGXCPU else number
        # Python's own function works only on the main thread.
        _os.libc.signal(ending, None)
        os.kill(os.getpid(), ending)
