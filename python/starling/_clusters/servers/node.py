"""The base class of the nodes that a program owns. It blocks and is thread-safe, and needs no event loop.

```text
created --> starting --> running --> closing --> closed
                `--> failed
```
"""

from __future__ import annotations

import abc
import concurrent.futures
import contextlib
import logging
import threading
from collections.abc import Callable
from typing import Any, Final

from starling import errors
from starling._clusters.deploy.companion import Companion
from starling._core.session import Session
from starling._distributed.utils import Status
from starling._server import Server, running_nodes
from starling.client import Client

SCHEDULER_CLOSING: Final = "starling.scheduler.closing"
"""The cluster event with which a `Scheduler` stops its `Worker`s and `Nanny`s."""
_WAIT_SECONDS_MAX: Final = 3600.0
"""The timeout of one request. The stall watcher would report a wait without one."""

logger: Final = logging.getLogger("starling.cluster")


class Node(abc.ABC):
    """A node in a companion. It sets the `status` of its owner."""

    companion: Companion

    def __init__(self, owner: Server) -> None:
        self.owner = owner
        self.loop: Any = None
        """The event loop on which the owner was started."""
        self.has_started = False
        self.closing = threading.Event()
        self.finished: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._lock = threading.RLock()
        self._has_failed = False
        owner.status = Status.created

    @abc.abstractmethod
    def _start(self) -> None:
        """Sets `companion`."""

    @abc.abstractmethod
    def _stop(self) -> None:
        """Frees whatever `_start` has got to."""

    @abc.abstractmethod
    def _supervise(self) -> None:
        """Runs on a thread, and returns when the node should close."""

    def start(self) -> None:
        """Starts the node. Call it once."""
        with self._lock:
            if self.closing.is_set():
                raise RuntimeError(f"this {type(self.owner).__name__} is closed: create a new one")
            self.owner.status = Status.starting
            running_nodes.add(self)
            try:
                self._start()
            except BaseException:
                self._has_failed = True
                self.close()
                raise
            self.has_started, self.owner.status = True, Status.running
            threading.Thread(target=self._close_after_supervision, name="starling-server", daemon=True).start()

    def _close_after_supervision(self) -> None:
        try:
            self._supervise()
        except Exception:
            if not self.closing.is_set():
                logger.exception("%r stops after an error", self.owner)
        finally:
            self.close()

    def close(self) -> None:
        """Stops the node, and waits for its process."""
        self.closing.set()
        with self._lock:
            if self.finished.done():
                return
            self.owner.status = Status.closing
            try:
                self._stop()
            finally:
                self.owner.status = Status.failed if self._has_failed else Status.closed
                running_nodes.discard(self)
                self.finished.set_result(None)

    def is_scheduler_at(self, address: str) -> bool:
        """True if this node is the scheduler with this address."""
        return False

    def close_soon(self) -> None:
        """Like :meth:`close`, without waiting."""
        threading.Thread(target=self.close, name="starling-server", daemon=True).start()

    @property
    def session(self) -> Session:
        """The session of the node's companion."""
        if not hasattr(self, "companion"):
            raise RuntimeError(f"this {type(self.owner).__name__} has not been started: await it")
        return self.companion.session

    @property
    def client(self) -> Client:
        """A client for the owner's methods."""
        return internal_client(self.session)

    def rpc(self, method: str, timeout: float | None = None, /, **details: Any) -> Any:
        """Sends a request to the cluster, and waits for the response."""
        return self.session.rpc_in_slot(method, timeout, **details)

    def wait_for_event(self, name: str, time_left: Callable[[], float | None]) -> bool:
        """Waits until a cluster event is set, or returns false on timeout. Raises `StarlingError` if the companion has
        exited or the cluster is lost."""
        while (seconds := time_left()) != 0:
            # A change of the leader may fail one request.
            with contextlib.suppress(errors.StarlingError):
                if self._await_event(name, min(seconds or _WAIT_SECONDS_MAX, _WAIT_SECONDS_MAX)):
                    return True
                continue
            if self._await_event(name, 0):
                return True
        return False

    def _await_event(self, name: str, seconds: float) -> Any:
        return self.rpc("shared", request={"await_event": {"name": name, "wait_ms": round(seconds * 1000)}})


def internal_client(session: Session) -> Client:
    """A client that does not count as open, so that it does not change Dask's settings."""
    client = Client.__new__(Client)
    client.cluster, client._owned, client._session, client.id = None, None, session, "Client-internal"
    return client
