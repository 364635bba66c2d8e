"""`OldWorkers`: detects workers of an earlier release, which cannot save or load this release's results."""

from __future__ import annotations

import contextlib
import sys
import threading
import weakref
from typing import Final

from starling._core import plain_results
from starling._core.background_warnings import show_warning
from starling._core.session import Session
from starling._core.task import Task
from starling._protocol import call_format
from starling.errors import StarlingError

PYTHON_VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
"""Only workers with this version can run the client's calls."""
_PROBE_EXPRESSION: Final = "__import__('importlib.util').util.find_spec('starling._resume') is not None"
"""True on a worker that can use these journals. It is sent to `eval`, so it needs no function of this release."""
_PROBE_TIMEOUT_SECONDS: Final = 30.0


class OldWorkers:
    """Probes each worker of the watched clusters once."""

    def __init__(self) -> None:
        self.are_present = False
        """True once an old worker has been found."""
        self._lock = threading.Lock()
        self._probed_addresses: weakref.WeakKeyDictionary[Session, set[str]] = weakref.WeakKeyDictionary()

    def watch(self, session: Session) -> None:
        """Adds a cluster whose workers may have another release than the client."""
        self._probed_addresses.setdefault(session, set())

    def check(self, session: Session) -> None:
        """Probes the workers that have joined since the last call, and warns of the first old one."""
        probed = self._probed_addresses.get(session)
        if probed is None or session.is_over:
            return
        with self._lock, contextlib.suppress(StarlingError, TimeoutError):
            for name, probe in _start_probes(session, probed).items():
                probe.wait(_PROBE_TIMEOUT_SECONDS)
                is_old = probe.failure is None and plain_results.load(probe) is False
                if is_old and not self.are_present:
                    self.are_present = True
                    text = f"the worker {name!r} has an older release, and saves no results in the journal: upgrade it"
                    show_warning(text)

    def check_all(self) -> None:
        for session in list(self._probed_addresses):
            self.check(session)


def _start_probes(session: Session, probed: set[str]) -> dict[str, Task]:
    """Sends a probe to each worker whose address is not in `probed`, and adds it there. Returns the probes by name."""
    probes = {}
    for worker in session.rpc("workers", _PROBE_TIMEOUT_SECONDS):
        address = worker["address"]
        if worker["python"] == PYTHON_VERSION and address not in probed:
            probed.add(address)
            call = call_format.pickle_call(call_format.pickle_function(eval), (_PROBE_EXPRESSION, {}), {})
            probes[worker["name"]] = session.run_on("run", call, {"workers": [address]})
    return probes
