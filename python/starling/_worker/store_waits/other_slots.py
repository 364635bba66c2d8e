"""Lets a slot ask all others to drop their surplus to a host, and tells it when they have.

A slot has surplus only while it holds a lease of the host's semaphore in the cluster. When it sees the host's event,
it sends no more surplus, and gives the lease back once it is no longer ahead of Dask. A lease ends with its process.
"""

from __future__ import annotations

import contextlib
import math
import threading
import time
from typing import TYPE_CHECKING, Any, Final

from starling._core.rpc_request import RpcRequest
from starling._worker.store_waits.gates import Gate
from starling.errors import StarlingError

if TYPE_CHECKING:
    from starling._core.session import Session

_LEASES: Final = 2**30
_RPC_SECONDS: Final = 3.0
_ASK_SECONDS: Final = 0.4
"""A slot repeats its request at this interval."""
_HOLD_SECONDS: Final = 2.0
"""The others keep to it for so long."""
LINGER_SECONDS: Final = 1.0
"""A lease outlasts its surplus by so much. So a semaphore without holders also tells of the recent past."""


class OtherSlots:
    """The gate's `watcher` calls :meth:`poll` and :meth:`close`. A cluster that does not answer costs only time."""

    def __init__(self, gate: Gate, session: Session | None) -> None:
        self._gate = gate
        self._session = session
        self._name = f"starling.python.surplus/{gate.host.name[:48]}"
        self._lock = threading.Lock()
        self._lease: RpcRequest | None = None
        self._listener: RpcRequest | None = None
        self._held_until = 0.0
        # The gate's `dask_time` when the request of another slot arrived. It goes on with each call.
        self._dask_time = 0.0
        self._counted_at = -math.inf
        self._quiet_since = math.inf
        self._has_other_slots = False
        gate.allows_surplus = session is None

    def were_quiet_since(self, moment: float) -> bool:
        """True if no other slot has had surplus since then. It waits for the cluster."""
        if self._session is None:
            return True
        with self._lock:
            if not self._has_other_slots:
                workers = self._ask("workers")
                if workers is not None and sum(worker["nthreads"] for worker in workers) <= 1:
                    return True
                self._has_other_slots = True
            self._count_leases()
            return self._quiet_since <= moment

    def poll(self) -> None:
        if self._session is None:
            return
        with self._lock:
            now = time.monotonic()
            if self._gate.needs_quiet() and now - self._counted_at > _ASK_SECONDS:
                self._ask("shared", request={"set_event": {"name": self._name}})
                self._count_leases()
            if self._listener is not None and self._listener.arrived.is_set():
                self._begin_hold(now)
            if now < self._held_until:
                if self._gate.seconds_without_surplus() > LINGER_SECONDS and now > self._dask_time:
                    self._release()
            elif self._lease is None and self._gate.may_have_surplus():
                self._lease = self._send("acquire", name=self._name, wait=None, leases=_LEASES)
                self._lease.arrived.wait(_RPC_SECONDS)
            self._gate.allows_surplus = self._lease is not None and now >= self._held_until
            if self._listener is None and (self._lease is not None or now < self._held_until):
                self._listener = self._send("shared", request={"await_event": {"name": self._name, "wait_ms": None}})

    def close(self) -> None:
        with self._lock:
            self._release()
            if self._listener is not None:
                self._listener.cancel()

    def _begin_hold(self, now: float) -> None:
        self._gate.allows_surplus = False
        if now >= self._held_until:
            self._dask_time = self._gate.dask_time
        self._held_until = now + _HOLD_SECONDS
        self._listener = None
        # The slot that has set it may be killed.
        self._ask("shared", request={"clear_event": {"name": self._name}})

    def _count_leases(self) -> None:
        now = time.monotonic()
        holders = self._ask("holders", name=self._name, leases=_LEASES) or 0
        if holders > (self._lease is not None):
            self._quiet_since = math.inf
        elif self._quiet_since > now or now - self._counted_at > LINGER_SECONDS:
            self._quiet_since = now - LINGER_SECONDS
        self._counted_at = now

    def _release(self) -> None:
        lease, self._lease = self._lease, None
        if lease is not None:
            # The response is the lease's token, whenever it arrives.
            lease.cancel(self._send_release)

    def _send_release(self, token: int) -> None:
        self._send("release", token=token)

    def _send(self, method: str, **details: object) -> RpcRequest:
        assert self._session is not None
        return RpcRequest(self._session, method, details).send()

    def _ask(self, method: str, **details: object) -> Any:
        """`None` if there is no answer."""
        with contextlib.suppress(StarlingError):
            request = self._send(method, **details)
            if request.arrived.wait(_RPC_SECONDS):
                return request.result()
            request.cancel()
        return None
