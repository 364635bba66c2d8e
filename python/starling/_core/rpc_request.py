"""`RpcRequest`: one request to the cluster, and its response.

The caller sends the request and waits, and the reader thread stores the response. An interrupted request may still take
effect, so the object also handles cancellation and late responses.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core.latch import Latch
from starling._protocol import wire

if TYPE_CHECKING:
    from starling._core.channel import Channel
    from starling._core.task import Failure

REMEMBERED: Final = ("scheduler", "workers")
"""The requests whose latest answers a session keeps, for a `repr`."""


class RpcRequest:
    """An RPC to the cluster. Request and response are JSON."""

    __slots__ = (
        "_body",
        "_details",
        "_failure",
        "_is_too_large",
        "_name",
        "_number",
        "_on_late_response",
        "_session",
        "_undo",
        "arrived",
        "on_arrival",
        "runs_to_completion",
    )

    def __init__(self, session: Channel, name: str, details: dict[str, Any]) -> None:
        self._session, self._name, self._details = session, name, details
        self._number = next(session._numbers)
        self.arrived = Latch()
        self._body: bytes | None = None
        self._failure: Failure | None = None
        self._on_late_response: Callable[[Any], None] | None = None
        self._undo: Callable[[], None] | None = None
        self._is_too_large = False
        self.runs_to_completion = False
        """True if :meth:`cancel` must let the request run to completion on the cluster."""
        self.on_arrival: Callable[[], None] | None = None
        """Called with the session's lock held when the response arrives. Must be set before :meth:`send`."""

    def send(self) -> RpcRequest:
        """Sends the request without waiting."""
        session = self._session
        session.check()
        with session._lock:
            if session._close_reason is not None:
                raise session._close_reason.exception(is_seen=False)
            session._pending_requests[self._number] = self
            body = json.dumps({"ask": self._name, **self._details}).encode()
            session._connection.put(wire.ASK, self._number, body)
        session._connection.wake()
        return self

    def send_and_wait(self, timeout: float | None = None, flags: int | None = wire.NOT_FOR_TASKS) -> Any:
        """Sends the request, and waits for the response. For `flags`, see :meth:`Session.wait_for`."""
        self.send()
        if not self._session.wait_for(self.arrived, timeout, flags):
            raise TimeoutError(f"the cluster has not answered {self._name!r} after {timeout} s")
        return self.result()

    def result(self) -> Any:
        """Returns the response, which must have arrived, or raises its error."""
        if self._failure is not None:
            # A closed client's own threads get this error too, which must not hide another client's failure.
            raise self._failure.exception(is_seen=False)
        result = json.loads(self._body or b"{}")
        if "error" in result:
            raise errors.StarlingError(result["error"])
        return result.get("ok")

    def cancel(self, on_late_response: Callable[[Any], None] = lambda response: None) -> None:
        """Cancels the request after the caller was interrupted. A response that arrived, or still arrives, is passed to
        `on_late_response`, which may run on the reader thread and must not block."""
        with self._session._lock:
            self._on_late_response = on_late_response
            is_open = self._number in self._session._pending_requests
        if not is_open:
            self._settle_abandoned()
        elif not self.runs_to_completion:
            # The response will be empty, even if the request took effect.
            self._undo = None
            self._session._connection.post(wire.CANCEL, self._number)

    def if_refused(self, undo: Callable[[], None], is_too_large: bool) -> RpcRequest:
        """Registers `undo`, which runs if the request definitely had no effect, even if nobody is waiting any more. It
        must not block. An error response proves that only for an oversized request."""
        self._undo, self._is_too_large = undo, is_too_large
        return self

    def _arrive(self, body: bytes | None, failure: Failure | None = None) -> None:
        """Stores the response, with the session's lock held."""
        self._body, self._failure = body, failure
        if self._name in REMEMBERED and body is not None and body.startswith((b'{"ok":[', b'{"ok":{')):
            self._session.last_answers[self._name] = body
        self.arrived.set()
        if self.on_arrival is not None:
            self.on_arrival()

    def _settle_abandoned(self) -> None:
        """Hands over a response that arrived after :meth:`cancel`, and rolls back a refused request."""
        if self._undo is not None and (self._is_too_large or json.loads(self._body or b"{}") == {"ok": None}):
            self._undo()
        if self._on_late_response is not None and (response := json.loads(self._body or b"{}").get("ok")) is not None:
            self._on_late_response(response)
