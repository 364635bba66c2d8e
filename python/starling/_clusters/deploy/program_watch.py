"""`ProgramWatch`: notices what the workers of a local cluster miss of their program: its folder, and its debugger."""

from __future__ import annotations

import contextlib
import contextvars
import os
import sys
import threading
import time
import warnings
import weakref
from typing import Final

from starling import errors
from starling._computations.call_site import find_call_site
from starling._core import plain_results
from starling._core.durations import deadline
from starling._core.session import Session
from starling._protocol import call_format

_ANSWER_SECONDS: Final = 30.0
"""A worker may have to start a process to tell its folder."""
_DEBUGGER_POLL_SECONDS: Final = 0.5


class ProgramWatch:
    """Each submission calls :meth:`check`."""

    def __init__(self, session: Session, has_processes: bool, serves_debugger: bool) -> None:
        """If it `serves_debugger`, the processes attach to the program's debugger."""
        self._session: Session = weakref.proxy(session)
        self._has_processes, self._serves_debugger = has_processes, serves_debugger
        self._first_folder = _current_folder() if has_processes else None
        """`None` if there is nothing to warn of, or no more."""
        self._workers_folder = self._first_folder
        self._is_debugged = False
        self._has_warned_of_debugger = False
        self._debugger_poll: threading.Thread | None = None

    def check(self) -> None:
        if self._first_folder is not None:
            try:
                folder = os.getcwd()
            except OSError:
                folder = self._workers_folder or ""
            if folder != self._workers_folder:
                self._check_workers_folder(folder)
        if "_pydevd_bundle" in sys.modules or "bdb" in sys.modules:
            self.check_debugger()

    def note_restart(self) -> None:
        """New processes begin in the first folder."""
        self._workers_folder = self._first_folder

    def _check_workers_folder(self, folder: str) -> None:
        if self._are_workers_in(folder):
            self._workers_folder = folder
            return
        first_folder, self._first_folder = self._first_folder, None
        _warn(
            f"this program has moved to the folder {folder!r} since it started its cluster in {first_folder!r}, and "
            "the workers have not, so a relative path in a task names another file. Call "
            "client.run(os.chdir, os.getcwd()), give absolute paths, or change the folder before you start the cluster"
        )

    def _are_workers_in(self, folder: str) -> bool:
        """False also if they do not tell, or if there are none: later ones begin in the first folder."""
        session, time_left = self._session, deadline(_ANSWER_SECONDS)
        with contextlib.suppress(errors.StarlingError, OSError):
            tasks = []
            for worker in session.rpc_in_slot("workers", time_left()):
                call = call_format.pickle_call(call_format.pickle_function(os.getcwd), (), {})
                tasks.append(session.run_on("run", call, {"workers": [worker["address"]]}))
            for task in tasks:
                task.wait(time_left())
            if not tasks:
                return folder == self._first_folder
            return all(task.failure is None and plain_results.load(task) == folder for task in tasks)
        # A closed client has its own error.
        return session.is_over

    def check_debugger(self) -> None:
        from starling._tools import debuggers

        is_attached = debuggers.is_attached()
        sees_tasks = self._serves_debugger or not self._has_processes
        if sees_tasks and is_attached != self._is_debugged:
            # The program of an earlier release does not know this request.
            with contextlib.suppress(errors.StarlingError):
                self._session.rpc_in_slot("set_debugger", is_attached=is_attached)
            self._is_debugged = is_attached
            self._start_debugger_poll()
        elif not (sees_tasks or self._has_warned_of_debugger) and (is_attached or debuggers.has_pdb_breakpoints()):
            self._has_warned_of_debugger = True
            _warn(f"this debugger cannot follow tasks into their processes, so {debuggers.ADVICE}")

    def _start_debugger_poll(self) -> None:
        """The debugger may detach, or come back, while the program only waits."""
        if self._debugger_poll is None:
            self._debugger_poll = threading.Thread(target=self._poll_debugger, name="starling-debugger", daemon=True)
            contextvars.Context().run(self._debugger_poll.start)

    def _poll_debugger(self) -> None:
        # The session may have been collected.
        with contextlib.suppress(ReferenceError):
            while not self._session.is_over:
                self.check_debugger()
                time.sleep(_DEBUGGER_POLL_SECONDS)


def _current_folder() -> str | None:
    try:
        return os.getcwd()
    except OSError:
        return None


def _warn(message: str) -> None:
    """Points to the user's line, however deep in a library the submission is."""
    site = find_call_site()
    warnings.warn_explicit(message, UserWarning, site.file, site.line)
