"""Finds the workers of an earlier release, which can neither save nor load results."""

from __future__ import annotations

import contextlib
import threading
import weakref
from typing import Final

from starling._core import plain_results
from starling._core.background_warnings import show_warning
from starling._core.session import Session
from starling._protocol import call_format
from starling._resume.hits import PYTHON
from starling.errors import StarlingError

_CAN_SAVE: Final = "__import__('importlib.util').util.find_spec('starling._resume') is not None"
_PROBE_SECONDS: Final = 30.0


class OldWorkers:
    def __init__(self) -> None:
        self.are_present = False
        self._lock = threading.Lock()
        # The addresses of the workers that were asked.
        self._sessions: weakref.WeakKeyDictionary[Session, set[str]] = weakref.WeakKeyDictionary()

    def watch(self, session: Session) -> None:
        """For a cluster whose workers may have another release."""
        self._sessions.setdefault(session, set())

    def check(self, session: Session) -> None:
        """Asks the workers that have joined since the last call, and warns once."""
        if (known := self._sessions.get(session)) is None or session.is_over:
            return
        with self._lock, contextlib.suppress(StarlingError, TimeoutError):
            probes = {}
            for worker in session.rpc("workers", _PROBE_SECONDS):
                if worker["python"] == PYTHON and worker["address"] not in known:
                    known.add(worker["address"])
                    call = call_format.pickle_call(call_format.pickle_function(eval), (_CAN_SAVE, {}), {})
                    probes[worker["name"]] = session.run_on("run", call, {"workers": [worker["address"]]})
            for name, probe in probes.items():
                probe.wait(_PROBE_SECONDS)
                if probe.failure is None and plain_results.load(probe) is False and not self.are_present:
                    self.are_present = True
                    text = f"the worker {name!r} has an older release, and saves no results in the journal: upgrade it"
                    show_warning(text)

    def check_all(self) -> None:
        for session in list(self._sessions):
            self.check(session)
