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
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

from starling import _fallbacks, errors
from starling._core.durations import deadline
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._protocol import event_format
from starling._protocol.bundle_format import NOTICE_TOPIC
from starling._protocol.call_format import StandIn

Event: TypeAlias = tuple[float, Any]
"""A Unix timestamp and a message."""
_Decoder: TypeAlias = Callable[[object], list[Any]]
Handler: TypeAlias = Callable[[Event], object]

_KEYS_TOPIC: Final = "starling.python.keys"
"""An internal topic whose last event says whether any plugin needs task keys."""
_INTERNAL_PREFIX: Final = "starling.python."
"""The prefix of all topics that Starling uses itself."""
_EVENTS_MAX: Final = 1000
_CLOSE_SECONDS: Final = 3.0
"""How long a closing client may spend handling the remaining events."""
_OUTPUT_SECONDS: Final = 1.0
"""How long a result may wait for the output of tasks. The event thread handles the rest."""
_RETRY_SECONDS: Final = 1.0
_logger: Final = logging.getLogger("starling.client")


def topics(session: Session) -> list[str]:
    """The names of the users' topics."""
    return [name for name in session.rpc("topic", request="names") if not name.startswith(_INTERNAL_PREFIX)]


def read(session: Session, topic: str) -> tuple[Event, ...]:
    """The last events of a topic, oldest first."""
    events, _ = _read_after(session, topic, 0)
    return tuple(events[-_EVENTS_MAX:])


def read_texts(session: Session, topic: str) -> list[str]:
    """The last messages of an internal topic that has JSON instead of pickles, oldest first."""
    events, _ = _read_after(session, topic, 0, event_format.texts_in)
    return [text for _, text in events]


class EventReader:
    """Reads the events of all topics from now on."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._after = {topic: _last_event_number(session, topic) for topic in topics(session)}

    def read(self) -> list[tuple[str, Any]]:
        """The topics and messages since the last call, in order within each topic."""
        found = []
        for topic in topics(self._session):
            events, self._after[topic] = _read_after(self._session, topic, self._after.get(topic, 0))
            found += [(topic, message) for _, message in events]
        return found


def _read_after(
    session: Session, topic: str, after: int, decode: _Decoder = event_format.decode
) -> tuple[list[Event], int]:
    """The events that follow the one with this number, and the number after which to continue."""
    events: list[Event] = []
    last = _last_event_number(session, topic)
    # A new scheduler restarts its count.
    after = after if after <= last else 0
    while after < last and (page := _page_request(session, topic, after, waits=False).send_and_wait()):
        events += _events_in(page, decode)
        after = page[-1][0]
    return events, after


def _last_event_number(session: Session, topic: str) -> int:
    return int(session.rpc("topic", request={"last": {"topic": topic}}))


def _page_request(session: Session, topic: str, after: int, waits: bool) -> RpcRequest:
    return RpcRequest(session, "topic", {"request": {"read": {"topic": topic, "after": after, "waits": waits}}})


def _events_in(page: list[Any], decode: _Decoder = event_format.decode) -> list[Event]:
    return [(at, message) for _, at, event in page for message in decode(event)]


@dataclasses.dataclass(eq=False)
class _Subscription:
    topic: str
    handler: Handler
    after: int
    """The number of the last event that was handled."""
    is_output: bool
    """True if the handler shows the output of tasks. Then threads that get results may call it, too."""
    session: Session
    request: RpcRequest = dataclasses.field(init=False)
    polled_after: int = 0
    """The value of `after` when `request` was sent."""
    shown_after: int = 0
    """The value of `after` at the end of the last :meth:`show_output`."""
    lock: threading.Lock = dataclasses.field(default_factory=threading.Lock)
    """Held while events are handled."""
    thread: int | None = None
    """The thread that holds `lock`."""

    @contextlib.contextmanager
    def handling(self, timeout: float = -1) -> Iterator[None]:
        """Excludes other threads from handling events. Raises `TimeoutError` if one of them takes too long."""
        if self.thread == threading.get_ident() or not self.lock.acquire(timeout=timeout):
            raise TimeoutError
        try:
            self.thread = threading.get_ident()
            yield
        finally:
            self.thread = None
            self.lock.release()

    def catch_up(self, timeout: float | None = None) -> None:
        """Handles the events that were logged before now, with `lock` held."""
        time_left = deadline(timeout)
        last = self.session.rpc("topic", time_left(), request={"last": {"topic": self.topic}})
        while self.after < last and (
            page := _page_request(self.session, self.topic, self.after, waits=False).send_and_wait(time_left())
        ):
            _handle(self, page)

    def show_output(self) -> None:
        """Like :meth:`catch_up`, for a thread that is about to return a result."""
        with contextlib.suppress(errors.StarlingError, TimeoutError), self.handling(_OUTPUT_SECONDS):
            if self.is_output:
                self.catch_up(_OUTPUT_SECONDS)
                # The next poll may not be waiting yet, so the next result checks again.
                if self.shown_after != self.after:
                    self.shown_after = self.after
                    self.session.output_handlers.add(self.show_output)


class Subscriptions:
    """A client's event handlers, called by one thread. Each topic has one outstanding long poll, so a slow handler
    builds no backlog: it misses the events that the topic has dropped meanwhile.

    A worker logs a task's events before it sends the result. So once a poll for output has returned, the next thread
    that gets a result first handles the rest of that topic. Without output, results cost no request.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._by_topic: dict[str, _Subscription] = {}
        self._responses: queue.SimpleQueue[_Subscription | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="starling-events", daemon=True)

    def add_defaults(self) -> None:
        """Subscribes to the topics that every client outside a task handles."""
        self.add("print", _print, is_output=True)
        self.add("warn", _warn, is_output=True)
        self.add(NOTICE_TOPIC, self._session.code.show_notice)
        self.add(_KEYS_TOPIC, self._set_keys)
        self.refresh_keys()

    def refresh_keys(self) -> None:
        """Checks immediately whether calls must include their task keys."""
        if _KEYS_TOPIC in self._by_topic and (events := read(self._session, _KEYS_TOPIC)):
            self._set_keys(events[-1])

    def _set_keys(self, event: Event) -> None:
        self._session.keys.are_sent = bool(event[1])

    def add(self, topic: str, handler: Handler, is_output: bool = False) -> None:
        """Sets the handler for the topic's future events."""
        new = _Subscription(topic, handler, _last_event_number(self._session, topic), is_output, self._session)
        with self._lock:
            if topic in self._by_topic:
                self._by_topic[topic].is_output, self._by_topic[topic].handler = is_output, handler
                return
            self._start_long_poll(new)
            self._by_topic[topic] = new
            if self._thread.ident is None:
                self._thread.start()

    def remove(self, topic: str) -> bool:
        """Ends a subscription. False if there is none."""
        with self._lock:
            if subscription := self._by_topic.pop(topic, None):
                subscription.is_output = False
                subscription.request.cancel()
        return subscription is not None

    def close(self) -> None:
        """Handles the events that were logged before now, and ends all subscriptions."""
        self._closed.set()
        self._responses.put(None)
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(_CLOSE_SECONDS)

    def _start_long_poll(self, subscription: _Subscription) -> None:
        subscription.polled_after = after = subscription.after
        subscription.request = _page_request(self._session, subscription.topic, after, waits=True)
        subscription.request.on_arrival = functools.partial(self._note_response, subscription)
        subscription.request.send()

    def _note_response(self, subscription: _Subscription) -> None:
        if subscription.is_output:
            self._session.output_handlers.add(subscription.show_output)
        self._responses.put(subscription)

    def _serve(self) -> None:
        # A lost cluster is reported by the program's own calls.
        with contextlib.suppress(errors.StarlingError):
            while subscription := self._responses.get():
                self._handle_response(subscription)
            for subscription in list(self._by_topic.values()):
                self.remove(subscription.topic)
                with subscription.handling():
                    subscription.catch_up()

    def _handle_response(self, subscription: _Subscription) -> None:
        try:
            with subscription.handling():
                # Another thread may have handled these events meanwhile.
                is_new = subscription.after == subscription.polled_after
                if is_new and self._by_topic.get(subscription.topic) is subscription:
                    _handle(subscription, subscription.request.result() or [])
        except errors.StarlingError:
            if not self._session.is_over:
                self._closed.wait(_RETRY_SECONDS)
        with self._lock:
            if self._by_topic.get(subscription.topic) is subscription:
                self._start_long_poll(subscription)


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
            logger = logging.getLogger("distributed.client") if StandIn.is_used else _logger
            logger.exception("the handler of the topic %r has failed", subscription.topic)


def _print(event: Event) -> None:
    call: dict[str, Any] = event[1] if isinstance(event[1], dict) and "args" in event[1] else {"args": [event[1]]}
    if StandIn.is_used and not (isinstance(call["args"], list | tuple) and call.get("file") in (None, 1, 2)):
        raise TypeError("this event cannot be printed: pass a tuple as `args`, and 1 or 2 as `file`")
    file = sys.stderr if call.get("file") == 2 else sys.stdout
    print(*call["args"], sep=call.get("sep"), end=call.get("end"), file=file, flush=bool(call.get("flush")))


def _warn(event: Event) -> None:
    if StandIn.is_used and isinstance(event[1], dict) and "message" not in event[1]:
        raise TypeError("this event is not a warning: pass a string, or a dict with a `message`")
    call = event[1] if isinstance(event[1], dict) and "message" in event[1] else {"message": event[1]}
    if isinstance(call.get("once"), str):
        if call["once"] in _fallbacks.warned_subjects:
            return
        _fallbacks.warned_subjects.add(call["once"])
    # `getattr` on a lazy module would trigger an import.
    known = (getattr(sys.modules.get(module), "__dict__", {}).get(name) for module, name in call.get("categories", ()))
    category = next((it for it in known if isinstance(it, type) and issubclass(it, Warning)), UserWarning)
    # The category's own constructor may take other arguments than a message.
    warnings.warn(category.__new__(category, str(call["message"])), stacklevel=1)
