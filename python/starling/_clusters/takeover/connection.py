"""A client's part in a takeover: its bridge, and its companion, which joins the cluster through the bridge."""

from __future__ import annotations

import contextlib
import json
import os
import pickle
import shutil
import socket
import string
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any, Final

from starling import errors
from starling._clusters.deploy.companion import Companion, find_binary
from starling._clusters.deploy.shared_imports import SharedImports
from starling._clusters.takeover.status import TakeoverStatus
from starling._clusters.takeover.target import BridgeSettings, CandidateScheduler, is_closed
from starling._core import addresses, closing, dataset_names
from starling._core.background_warnings import show_warning
from starling._core.session import Session
from starling._diagnostics import stalls, versions

LEASE_SECONDS = 60.0
"""How long a takeover waits for a client that has vanished."""
OUTAGE_SECONDS = 600.0
"""How long a client waits for a lost scheduler. A new pod may need a new machine, and then its image."""
_RECONNECT_SECONDS: Final = 1800
"""The companion's own limit, which also covers sending the program again."""
_OUTAGE_WARNING_SECONDS: Final = 20.0
_OUTAGE_POLL_SECONDS: Final = 0.5
_CONNECT_SECONDS_MAX: Final = 30.0
_BRIDGE_SECONDS: Final = 60.0
_JOIN_SECONDS: Final = 30.0
_EXIT_SECONDS: Final = 40.0
_DATASETS_SECONDS: Final = 5.0
_RESTART_SECONDS: Final = 0.5
_WARNED_MAX: Final = 100
_BOOTSTRAP: Final = """
import sys
sys.path[:] = filter(None, sys.path)
import pickle
sys.path[:] = pickle.load(sys.stdin.buffer)
settings = pickle.load(sys.stdin.buffer)
from starling._clusters.takeover import bridge
bridge.main(settings)
"""


class NotDaskError(errors.ClusterLost):
    """No scheduler of Dask answers at the target's address."""


class Takeover:
    """Begins a takeover, or joins the one that runs, and returns once the present workers have their nodes.

    `timeout` bounds each step without progress, and not the transfer of the program.
    """

    def __init__(self, target: CandidateScheduler, name: str | None, timeout: float | None) -> None:
        self.target = target
        self.companion: Companion | None = None
        self.ends_with_cluster = False
        """True if the Dask cluster closes along with this client. One that has only an address is shut down here."""
        self._status = TakeoverStatus()
        self._changed = threading.Condition()
        self._is_closed, self._pid = False, os.getpid()
        self._warned: set[str] = set()
        self._overdue: set[str] = set()
        """The pending workers for whose nodes a call has waited in vain."""
        # This process owns the listeners, so that a new bridge has the same ports.
        self._listeners = {service: socket.create_server(("127.0.0.1", 0)) for service in ("scheduler", "dashboard")}
        program = find_binary()
        self._settings = BridgeSettings(
            id=uuid.uuid4().hex,
            timeout=min(timeout or _CONNECT_SECONDS_MAX, _CONNECT_SECONDS_MAX),
            lease=LEASE_SECONDS,
            version=sys.modules["starling"].__version__,
            program=os.path.realpath(shutil.which(program) or program),
            listeners={service: listener.fileno() for service, listener in self._listeners.items()},
            secret=None,
            imports=SharedImports.of_this_program(),
            **target.connection_settings(),
        )
        self._start_bridge()
        threading.Thread(target=self._follow_bridges, name="starling-takeover", daemon=True).start()
        try:
            self._connect(name, timeout)
        except BaseException:
            self.close()
            raise
        addresses.worker_name_lookups[self._settings.id] = self._name_of_worker
        threading.Thread(target=self._watch_outages, name="starling-outages", daemon=True).start()

    @property
    def session(self) -> Session:
        assert self.companion is not None
        return self.companion.session

    @property
    def dashboard_token(self) -> str:
        return self._status.dashboard_token

    def port_of(self, service: str) -> int:
        """The local port of the takeover's `scheduler` or `dashboard`."""
        return int(self._listeners[service].getsockname()[1])

    def _name_of_worker(self, address: str) -> str | None:
        name = self._status.worker_names.get(address)
        # Until its node has joined, a name such as "2b" would select the nodes whose ids begin with it, and `run` would
        # refuse a name such as "2".
        if name is not None and set(name) <= set(string.hexdigits):
            self._wait_for_node(name)
        return name

    def _wait_for_node(self, name: str) -> None:
        def is_settled() -> bool:
            return name not in self._status.pending or name in self._overdue or self._has_failed()

        with self._changed:
            if not self._changed.wait_for(is_settled, _JOIN_SECONDS):
                self._overdue.add(name)

    def _connect(self, name: str | None, timeout: float | None) -> None:
        # The bridge gets the time to report by itself that nobody answers.
        is_admitted = self._wait_for(lambda: self._status.secret, timeout and timeout + _BRIDGE_SECONDS)
        if not is_admitted or not self._wait_for(lambda: self._status.is_ready, timeout):
            raise TimeoutError(
                f"Starling's scheduler has not started in the Dask cluster after {timeout} s: see Dask's scheduler log"
            )
        options = [f"--join=127.0.0.1:{self.port_of('scheduler')}", f"--config={os.devnull}"]
        options.append(f"--reconnect-timeout={_RECONNECT_SECONDS}s")
        options += [f"--name={name}"] if name else []
        assert self._status.secret is not None
        companion = Companion(options, timeout, {"STARLING_SECRET": self._status.secret})
        try:
            self._wait_for(lambda: not self._status.pending, timeout)
            if (problems := self._status.problems) and not self._status.joined and not self._status.pending:
                raise errors.StarlingError(f"no worker of the Dask cluster runs Starling: its node {problems[0]}")
        finally:
            self.companion = companion
        self._warn_of_problems()
        threading.Thread(
            target=versions.watch, args=(companion.session,), name="starling-versions", daemon=True
        ).start()
        stalls.watch(
            companion.session, advice="call `scale` or `adapt` of the Dask cluster, unless it is starting some"
        )

    def _wait_for(self, condition: Callable[[], object], timeout: float | None) -> bool:
        """Waits for a condition on the status. False if it does not hold after `timeout` without progress."""
        with self._changed:
            while True:
                if reason := self._status.no_dask:
                    raise NotDaskError(f"no Dask scheduler answers at {self.target.address}: {reason}")
                if failure := self._status.failure:
                    raise errors.StarlingError(failure)
                if self._status.ended:
                    raise errors.ClusterLost(_describe_end(self._status.ended))
                if condition():
                    return True
                before = self._status.chunks
                if not self._changed.wait_for(
                    lambda: self._has_failed() or condition() or self._status.chunks != before,  # noqa: B023
                    timeout,
                ):
                    return False

    def _has_failed(self) -> bool:
        return bool(self._status.no_dask or self._status.failure or self._status.ended)

    def _start_bridge(self) -> None:
        self._socket, other_end = socket.socketpair()
        self._socket.setblocking(True)
        other_end.setblocking(True)
        with other_end:
            # A new session shields it from Ctrl-C in the terminal.
            self._process = subprocess.Popen(
                [sys.executable, "-c", _BOOTSTRAP, "starling-bridge"],
                stdin=other_end.fileno(),
                pass_fds=list(self._settings.listeners.values()),
                start_new_session=True,
            )
        path = [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)]
        path.append(os.path.dirname(sys.modules["starling"].__path__[0]))
        with contextlib.suppress(OSError):
            self._socket.sendall(pickle.dumps(path) + pickle.dumps(self._settings))

    def _follow_bridges(self) -> None:
        """Reads the status, and replaces a bridge that has ended."""
        while True:
            with contextlib.suppress(OSError, ValueError), self._socket.makefile() as lines:
                for line in lines:
                    self._update(json.loads(line))
            code = self._process.wait()
            if self._is_closed:
                return
            if self._status.secret is None:
                failure = self._status.failure or f"the bridge to Dask's scheduler has ended with exit code {code}"
                return self._update({"failure": failure})
            self._update({"is_ready": False})
            time.sleep(_RESTART_SECONDS)
            with self._changed:
                if self._is_closed:
                    return
                self._socket.close()
                self._settings = self._settings._replace(secret=self._status.secret)
                self._start_bridge()

    def _update(self, status: dict[str, Any]) -> None:
        with self._changed:
            self._status = self._status._replace(**status)
            self._overdue.intersection_update(self._status.pending)
            self._changed.notify_all()
        if self.companion is not None:
            self._warn_of_problems()
            if self._status.ended:
                self.session.lose(_describe_end(self._status.ended))

    def _watch_outages(self) -> None:
        """Ends the session once the scheduler is not expected back."""
        # It counts polls and not time, so that a laptop's sleep is no outage.
        seconds, chunks = 0.0, None
        while not self._is_closed:
            time.sleep(_OUTAGE_POLL_SECONDS)
            status = self._status
            seconds = 0 if status.is_ready or status.chunks != chunks else seconds + _OUTAGE_POLL_SECONDS
            chunks, cause = status.chunks, status.failure or "it does not answer"
            lost = f"the scheduler in the Dask cluster at {self.target.address} is lost ({cause})"
            if status.ended or (seconds and is_closed(self.target.cluster)):
                self._give_up(_describe_end(status.ended or "shutdown"))
            elif seconds >= OUTAGE_SECONDS:
                self._give_up(f"{lost}, and has not returned in {OUTAGE_SECONDS:.0f} s: create a new client")
            elif seconds == _OUTAGE_WARNING_SECONDS and not self._is_closed:
                show_warning(f"{lost}: jobs continue if it returns within {OUTAGE_SECONDS:.0f} s", errors.StallWarning)

    def _give_up(self, reason: str) -> None:
        self.session.lose(reason)
        self.close()

    def _warn_of_problems(self) -> None:
        for problem in self._status.problems:
            if problem not in self._warned and len(self._warned) < _WARNED_MAX:
                self._warned.add(problem)
                show_warning(f"a worker of the Dask cluster does not run Starling: its node {problem}")

    def _warn_of_datasets(self) -> None:
        """Says why the takeover goes on. Any client may be the last one, since the others may have vanished."""
        if not self._status.is_ready or self.ends_with_cluster:
            return
        with contextlib.suppress(OSError, errors.StarlingError):
            if names := dataset_names.published(self.session.rpc("data_sets", _DATASETS_SECONDS)):
                show_warning(
                    f"Starling stays in the Dask cluster for the published datasets {names}: "
                    "to end it, connect again and unpublish them"
                )

    def close(self) -> None:
        """Leaves the takeover. After the last client, it returns when the Dask cluster is as it was."""
        with self._changed:
            was_closed, self._is_closed = self._is_closed, True
        if was_closed or os.getpid() != self._pid:
            return
        addresses.worker_name_lookups.pop(self._settings.id, None)
        order = b"terminate\n" if self.ends_with_cluster and self.target.is_plain_address else b"leave\n"
        try:
            if self.companion is not None:
                self._warn_of_datasets()
                try:
                    closing.let_calls_finish(self.session, None, ends_cluster=False)
                finally:
                    self.companion.close()
        finally:
            with contextlib.suppress(OSError):
                self._socket.sendall(order if self._status.secret else b"")
                self._socket.shutdown(socket.SHUT_WR)
            try:
                self._process.wait(_EXIT_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()
            for each in (self._socket, *self._listeners.values()):
                each.close()


def _describe_end(reason: str) -> str:
    return f"the Dask cluster was closed ({reason}): create a new one, and a client for it"
