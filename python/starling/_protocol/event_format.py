"""The encoding of event messages. Each is a base64 pickle of plain data, and one event holds a batch of them."""

from __future__ import annotations

import binascii
import logging
import numbers
import pickle
from collections.abc import Iterable, Mapping
from typing import Any, Final

from starling._protocol import plain_pickles

JOURNAL_TOPIC: Final = "starling.python.journal"
"""The topic on which a worker reports that it has stopped saving results."""
NATIVE_CALLS_TOPIC: Final = "starling.python.native-calls"
"""The topic on which workers publish their counts of native calls, as JSON."""
STORE_TRAFFIC_TOPIC: Final = "starling.python.store-traffic"
"""The topic on which workers publish their traffic with object stores, as JSON."""
_BATCH: Final = "starling.python"
_MESSAGE_BYTES_MAX: Final = 48_000
_TOPIC_BYTES_MAX: Final = 256
TEXT_CHARACTERS_MAX: Final = 10_000
"""The length of a string that always fits into a message."""


def topics_of(topic: str | Iterable[str]) -> list[str]:
    """Validates a topic name or a list of names, and returns a list."""
    topics = [topic] if isinstance(topic, str) else list(topic)
    for name in topics:
        if not isinstance(name, str) or not 0 < len(name.encode()) <= _TOPIC_BYTES_MAX:
            raise ValueError(f"{name!r} is not a topic: pass a string of 1 to {_TOPIC_BYTES_MAX} bytes")
    return topics


def encode(message: Any) -> str:
    """Encodes a message for the cluster."""
    pickled = pickle.dumps(plain(message), 5)
    if len(pickled) > _MESSAGE_BYTES_MAX:
        raise ValueError(f"the event has {len(pickled)} bytes, and the limit is {_MESSAGE_BYTES_MAX}: log it in parts")
    return binascii.b2a_base64(pickled, newline=False).decode()


def decode(event: Any) -> list[Any]:
    """Decodes the messages in an event. An event logged from Rust is itself the message."""
    if not isinstance(event, dict) or not isinstance(event.get(_BATCH), list):
        return [event]
    messages = []
    for encoded in event[_BATCH]:
        try:
            messages.append(plain_pickles.loads(binascii.a2b_base64(encoded)))
        except (TypeError, ValueError) as error:
            logging.getLogger("starling.client").warning("an event is dropped: %s", error)
    return messages


def texts_in(event: object) -> list[str]:
    """The messages in an event, as they were logged."""
    batch = event.get(_BATCH) if isinstance(event, dict) else None
    return batch if isinstance(batch, list) else []


def plain(value: Any) -> Any:
    """Converts a value to built-in types, so that every client can unpickle it."""
    if value is None or type(value) in (bool, int, float, str, bytes):
        return value
    if isinstance(value, Mapping):
        return {plain(key): plain(item) for key, item in value.items()}
    for container in (list, tuple, set, frozenset):
        if isinstance(value, container):
            return container(map(plain, value))
    if isinstance(value, numbers.Real):
        return int(value) if isinstance(value, numbers.Integral) else float(value)
    if isinstance(value, str):
        return str.__str__(value)
    raise TypeError(f"an event cannot hold a {type(value).__qualname__}: use numbers, strings, bytes, lists and dicts")


def shorten(text: str, length: int = TEXT_CHARACTERS_MAX) -> str:
    """Elides the middle of a string that is longer than `length`."""
    return text if len(text) <= length else f"{text[: length // 2]} [...] {text[-length // 2 :]}"
