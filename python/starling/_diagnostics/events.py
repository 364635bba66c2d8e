"""Reads the cluster's event topics, and dispatches new events to a client's handlers."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import logging
import queue
import sys
import threading
import warnings
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from starling import errors
from starling._core.session import RpcRequest, Session
from starling._protocol import event_format
from starling._protocol.bundle_format import NOTICE_TOPIC

Event: TypeAlias = tuple[float, Any]
"""A Unix timestamp and a message."""
Handler: TypeAlias = Callable[[Event], object]

_KEYS_TOPIC: Final = "starling.python.keys"
"""An internal topic whose last event says whether any plugin needs task keys."""
_EVENTS_MAX: Final = 1000
_CLOSE_SECONDS: Final = 3.0
"""How long a closing client may spend handling the remaining events."""
_RETRY_SECONDS: Final = 1.0
_logger: Final = logging.getLogger("starling.client")


def topics(session: Session) -> list[str]:
    """The names of the users' topics."""
    return [name for name in session.rpc("topic", request="names") if name not in (_KEYS_TOPIC, NOTICE_TOPIC)]


def read(session: Session, topic: str) -> tuple[Event, ...]:
    """The last events of a topic, oldest first."""
    events: list[Event] = []
    after, last = 0, _last_event_number(session, topic)
    while after < last and (page := _page_request(session, topic, after, waits=False).send_and_wait()):
        events += _events_in(page)
        after = page[-1][0]
    return tuple(events[-_EVENTS_MAX:])


class EventReader:
    """Reads the events of all topics from now on."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._after = {topic: _last_event_number(session, topic) for topic in topics(session)}

    def read(self) -> list[tuple[str, Any]]:
        """The topics and messages since the last call, in order within each topic."""
        session, found = self._session, []
        for topic in topics(session):
            after, last = self._after.get(topic, 0), _last_event_number(session, topic)
            # A new scheduler restarts its count.
            after = after if after <= last else 0
            while after < last and (page := _page_request(session, topic, after, waits=False).send_and_wait()):
                found += [(topic, message) for _, message in _events_in(page)]
                after = page[-1][0]
            self._after[topic] = after
        return found


def _last_event_number(session: Session, topic: str) -> int:
    return int(session.rpc("topic", request={"last": {"topic": topic}}))


def _page_request(session: Session, topic: str, after: int, waits: bool) -> RpcRequest:
    return RpcRequest(session, "topic", {"request": {"read": {"topic": topic, "after": after, "waits": waits}}})


def _events_in(page: list[Any]) -> list[Event]:
    return [(at, message) for _, at, event in page for message in event_format.decode(event)]


@dataclasses.dataclass
class _Subscription:
    topic: str
    handler: Handler
    after: int
    """The number of the last event that was handled."""
    request: RpcRequest = dataclasses.field(init=False)


class Subscriptions:
    """A client's event handlers, called by one thread. Each topic has one outstanding long poll, so a slow handler
    builds no backlog: it misses the events that the topic has dropped meanwhile."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._by_topic: dict[str, _Subscription] = {}
        self._responses: queue.SimpleQueue[_Subscription | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="starling-events", daemon=True)

    def add_defaults(self) -> None:
        """Subscribes to the topics that every client outside a task handles."""
        self.add("print", _print)
        self.add("warn", _warn)
        self.add(NOTICE_TOPIC, self._session.code.show_notice)
        self.add(_KEYS_TOPIC, self._set_keys)
        self.refresh_keys()

    def refresh_keys(self) -> None:
        """Checks immediately whether calls must include their task keys."""
        if _KEYS_TOPIC in self._by_topic and (events := read(self._session, _KEYS_TOPIC)):
            self._set_keys(events[-1])

    def _set_keys(self, event: Event) -> None:
        self._session.keys.are_sent = bool(event[1])

    def add(self, topic: str, handler: Handler) -> None:
        """Sets the handler for the topic's future events."""
        new = _Subscription(topic, handler, _last_event_number(self._session, topic))
        with self._lock:
            if topic in self._by_topic:
                self._by_topic[topic].handler = handler
                return
            self._start_long_poll(new)
            self._by_topic[topic] = new
            if self._thread.ident is None:
                self._thread.start()

    def remove(self, topic: str) -> bool:
        """Ends a subscription. False if there is none."""
        with self._lock:
            if subscription := self._by_topic.pop(topic, None):
                subscription.request.cancel()
        return subscription is not None

    def close(self) -> None:
        """Handles the events that were logged before now, and ends all subscriptions."""
        self._closed.set()
        self._responses.put(None)
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(_CLOSE_SECONDS)

    def _start_long_poll(self, subscription: _Subscription) -> None:
        subscription.request = _page_request(self._session, subscription.topic, subscription.after, waits=True)
        subscription.request.on_arrival = functools.partial(self._responses.put, subscription)
        subscription.request.send()

    def _serve(self) -> None:
        # A lost cluster is reported by the program's own calls.
        with contextlib.suppress(errors.StarlingError):
            while subscription := self._responses.get():
                self._handle_response(subscription)
            for subscription in list(self._by_topic.values()):
                self._drain(subscription)

    def _handle_response(self, subscription: _Subscription) -> None:
        try:
            if self._by_topic.get(subscription.topic) is subscription:
                _handle(subscription, subscription.request.result() or [])
        except errors.StarlingError:
            if not self._session.is_over:
                self._closed.wait(_RETRY_SECONDS)
        with self._lock:
            if self._by_topic.get(subscription.topic) is subscription:
                self._start_long_poll(subscription)

    def _drain(self, subscription: _Subscription) -> None:
        session, topic = self._session, subscription.topic
        self.remove(topic)
        last = _last_event_number(session, topic)
        while subscription.after < last and (
            page := _page_request(session, topic, subscription.after, waits=False).send_and_wait()
        ):
            _handle(subscription, page)


def _handle(subscription: _Subscription, page: list[Any]) -> None:
    if not page:
        return
    if page[0][0] > subscription.after + 1:
        _logger.warning(
            "events of the topic %r are missing: they came faster than they were handled", subscription.topic
        )
    subscription.after = page[-1][0]
    for event in _events_in(page):
        try:
            subscription.handler(event)
        except Exception:
            _logger.exception("the handler of the topic %r has failed", subscription.topic)


def _print(event: Event) -> None:
    call: dict[str, Any] = event[1] if isinstance(event[1], dict) and "args" in event[1] else {"args": [event[1]]}
    file = sys.stderr if call.get("file") == 2 else sys.stdout
    print(*call["args"], sep=call.get("sep"), end=call.get("end"), file=file, flush=bool(call.get("flush")))


def _warn(event: Event) -> None:
    call = event[1] if isinstance(event[1], dict) and "message" in event[1] else {"message": event[1]}
    # `getattr` on a lazy module would trigger an import.
    known = (getattr(sys.modules.get(module), "__dict__", {}).get(name) for module, name in call.get("categories", ()))
    category = next((it for it in known if isinstance(it, type) and issubclass(it, Warning)), UserWarning)
    # The category's own constructor may take other arguments than a message.
    warnings.warn(category.__new__(category, str(call["message"])), stacklevel=1)
