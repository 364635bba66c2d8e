"""Sends a large argument once, although it is passed to batch after batch of calls."""

from __future__ import annotations

import uuid
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from starling._protocol import serialization, wire
from starling._protocol.load_hooks import SHARED_BYTES_MIN
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client

Call: TypeAlias = tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]
"""A function, its positional arguments and its keyword arguments, as joblib has them."""


class _Argument(NamedTuple):
    value: object
    """Keeps its id from being reused."""
    replacement: object
    """The future of the value, or the value itself if it is small."""


class _SentValue(NamedTuple):
    reference: weakref.ref[object]
    future: Future


class SharedArguments:
    """The futures of large arguments, by the arguments' identities.

    It does not notice if an argument changes, so each series of calls needs a new instance. It must not keep a stream
    of large arguments in memory. So a future lasts as long as its value, or, if that has no weak references, as long as
    each batch has the value.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._sent: dict[int, _SentValue] = {}
        self._last_batch: dict[int, _Argument] = {}

    def replace_in(self, calls: Iterable[Call]) -> list[Call]:
        """The calls of a batch, with futures in place of the large arguments and functions."""
        batch: dict[int, _Argument] = {}

        def replace(value: Any) -> Any:
            if _is_small_scalar(value):
                return value
            if (key := id(value)) not in batch:
                batch[key] = self._last_batch.get(key) or _Argument(value, self._replacement_of(value))
            return batch[key].replacement

        replaced: list[Call] = []
        for function, args, kwargs in calls:
            new_kwargs = {name: replace(value) for name, value in kwargs.items()}
            replaced.append((replace(function), tuple(map(replace, args)), new_kwargs))
        self._last_batch = batch
        return replaced

    def clear(self) -> None:
        """Releases all futures."""
        self._sent.clear()
        self._last_batch = {}

    def _replacement_of(self, value: object) -> object:
        key, sent_values = id(value), self._sent
        if (sent := sent_values.get(key)) is not None and sent.reference() is value:
            return sent.future
        if (future := self._send_if_large(value)) is None:
            return value
        if type(value).__weakrefoffset__:
            sent_values[key] = _SentValue(weakref.ref(value, lambda _: sent_values.pop(key, None)), future)
        return future

    def _send_if_large(self, value: object) -> Future | None:
        try:
            pieces = serialization.dumps_with_futures(value, _refuse_future)
        except TypeError:
            # The value stays in its call, which resolves its futures, or reports why it cannot be pickled.
            return None
        if wire.nbytes(pieces) < SHARED_BYTES_MIN:
            return None
        client = self._client
        task = client._session.scatter(f"{type(value).__name__}-{uuid.uuid4().hex}", pieces, is_listed=False)
        client._journal().note_data(task, value)
        return Future(task, client)


def _is_small_scalar(value: object) -> bool:
    if type(value) is str or type(value) is bytes:
        return len(value) < SHARED_BYTES_MIN
    return type(value) in serialization.PLAIN


def _refuse_future(_future: object) -> tuple[Any, ...]:
    raise TypeError("a scattered value cannot contain a future")
