"""`ProgramWatch`: notices a debugger in the program of a local cluster, and tells the workers or warns."""

from __future__ import annotations

import contextlib
import contextvars
import sys
import threading
import time
import warnings
import weakref
from typing import Final

from starling import errors
from starling._computations.call_site import find_call_site
from starling._core.session import Session

_DEBUGGER_POLL_SECONDS: Final = 0.5


class ProgramWatch:
    """Each submission calls :meth:`check`."""

    def __init__(self, session: Session, has_processes: bool, serves_debugger: bool) -> None:
        """If it `serves_debugger`, the processes attach to the program's debugger."""
        self._session: Session = weakref.proxy(session)
        self._has_processes, self._serves_debugger = has_processes, serves_debugger
        self._is_debugged = False
        self._has_warned_of_debugger = False
        self._debugger_poll: threading.Thread | None = None

    def check(self) -> None:
        if "_pydevd_bundle" in sys.modules or "bdb" in sys.modules:
            self.check_debugger()

    def check_debugger(self) -> None:
        from starling._tools import debuggers

        is_attached = debuggers.is_attached()
        sees_tasks = self._serves_debugger or not self._has_processes
        if sees_tasks and is_attached != self._is_debugged:
            # If the cluster is lost, the program's next request fails.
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


def _warn(message: str) -> None:
    """Points to the user's line, however deep in a library the submission is."""
    site = find_call_site()
    warnings.warn_explicit(message, UserWarning, site.file, site.line)
