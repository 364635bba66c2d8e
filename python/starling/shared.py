"""Distributed coordination primitives: events, variables and queues, shared by all clients and tasks of a cluster.

Each is identified by its name, and can be passed to tasks. Without a name, a unique one is generated.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, TypeVar, cast

from starling import _shared_values
from starling._core import event_loop, open_clients, shared_names, task_context
from starling._core.assignable import assignable_property
from starling._core.durations import seconds
from starling._core.rpc import ask, is_awaited
from starling._core.rpc_request import RpcRequest

if TYPE_CHECKING:
    from starling.client import Client

_TEXT_BYTES_MAX = 2**20
"""The cluster refuses a longer value."""

_T = TypeVar("_T")


class _Shared:
    """The base class of the named coordination primitives."""

    def __init__(self, name: str | None = None, client: Client | None = None) -> None:
        self.name = f"{type(self).__name__.lower()}-{uuid.uuid4().hex}" if name in (None, "") else name
        self._client = client

    @assignable_property
    def client(self) -> Client | None:
        """The client passed to the constructor, or else the default client at the time of first use, if any."""
        self._client = self._client or open_clients.find()
        return self._client

    def _resolved_client(self) -> Client:
        task_context.note_client_use()
        self._client = self._client or open_clients.for_primitive(self)
        return self._client

    def _rpc(
        self,
        operation: str,
        on_response: Callable[[Any], _T],
        on_late_response: Callable[[Any], None] = lambda response: None,
        **details: Any,
    ) -> _T:
        return ask(self._resolved_client(), self._make_request(operation, **details), on_response, on_late_response)

    def _make_request(self, operation: str, **details: Any) -> RpcRequest:
        session = self._resolved_client()._session
        return RpcRequest(
            session, "shared", {"request": {operation: {"name": shared_names.encode(self.name), **details}}}
        )

    def _store(
        self, value: Any, make_request: Callable[[str], RpcRequest], on_response: Callable[[Any], None], may_wait: bool
    ) -> None:
        """Sends a value. If the cluster rejects it, its futures are released."""
        client = self._resolved_client()

        def send() -> Any:
            text = _shared_values.dump(value, client._session)
            request = make_request(text).if_refused(
                lambda: _shared_values.unlink_later(text, client._session), len(text) > _TEXT_BYTES_MAX
            )
            # A cancelled write may still have taken effect.
            request.runs_to_completion = _shared_values.has_futures(text) and not may_wait
            return ask(client, request, on_response)

        async def send_when_awaited() -> None:
            await send()

        return cast(None, send_when_awaited() if is_awaited(client) else send())

    def __await__(self: _T) -> Generator[Any, None, _T]:
        # Asynchronous Dask code writes `await Queue()`.
        yield from ()
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.name,)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.name}>"


def _milliseconds(timeout: float | str | None) -> int | None:
    limit = seconds(timeout)
    return None if limit is None else max(0, round(limit * 1000))


def _ignore_response(response: object) -> None:
    return None


def _or_timeout(on_response: Callable[[Any], _T], timeout_message: str) -> Callable[[Any], _T]:
    """Wraps `on_response`, so that an empty response raises `TimeoutError` with this message."""

    def take(response: Any) -> _T:
        if response is None:
            raise TimeoutError(timeout_message)
        return on_response(response)

    return take


class Event(_Shared):
    """A distributed event, which all clients and tasks can set and wait for. It can be passed to tasks.

    Parameters
    ----------
    name
        The cluster-wide name. By default a unique name is generated.
    client
        The client to use; by default the one from :func:`starling.get_client`.

    Examples
    --------
    >>> loaded = Event("loaded")
    >>> future = client.submit(lambda: loaded.set())
    >>> loaded.wait()
    True
    >>> loaded.clear()
    >>> loaded.is_set()
    False
    """

    def set(self) -> None:
        """Sets the event, and wakes all waiters."""
        return self._rpc("set_event", _ignore_response)

    def clear(self) -> None:
        """Clears the event, so that it can be waited for again."""
        return self._rpc("clear_event", _ignore_response)

    def is_set(self) -> bool:
        """True if the event is set."""
        return self.wait(0)

    def wait(self, timeout: float | str | None = None) -> bool:
        """Waits until the event is set, and returns true. Returns false if it was not set in time.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """
        return self._rpc("await_event", bool, wait_ms=_milliseconds(timeout))


class Variable(_Shared):
    """A distributed variable, which all clients and tasks can read and set. It can be passed to tasks.

    Parameters
    ----------
    name
        The cluster-wide name. By default a unique name is generated.
    client
        The client to use; by default the one from :func:`starling.get_client`.

    Examples
    --------
    >>> rate = Variable("rate")
    >>> rate.set(0.1)
    >>> client.submit(lambda: Variable("rate").get()).result()
    0.1
    >>> rate.delete()
    """

    def set(self, value: Any, timeout: float | str | None = None) -> None:
        """Replaces the value.

        Parameters
        ----------
        value
            Up to 700 KB when pickled. It may be or contain futures, whose results the cluster then keeps.
        timeout
            Accepted for compatibility with Dask, and ignored.
        """
        return self._store(value, self._replacement, _ignore_response, may_wait=False)

    def _replacement(self, text: str | None) -> RpcRequest:
        details = {"name": shared_names.encode(self.name), "value": text}
        return RpcRequest(self._resolved_client()._session, "replace_variable", details)

    def get(self, timeout: float | str | None = None) -> Any:
        """Waits until there is a value and returns it, or raises `TimeoutError`.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """

        def read(on_response: Callable[[str], Any]) -> Any:
            timeout_message = f"the variable {self.name} has had no value for {timeout} s"
            return self._rpc("get_variable", _or_timeout(on_response, timeout_message), wait_ms=_milliseconds(timeout))

        def load(text: str) -> Any:
            try:
                return _shared_values.load(text, self._resolved_client())
            except _shared_values.Replaced:
                with event_loop.blocking():
                    newer = read(str)
                if newer == text:
                    raise
            return load(newer)

        return read(load)

    def delete(self) -> None:
        """Removes the value. With an asynchronous client, awaiting this is optional."""
        client = self._resolved_client()
        # Dask programs do not await this, and the cluster keeps only the order of requests that have been answered.
        with event_loop.blocking():
            ask(client, self._replacement(None), _ignore_response)
        return cast(None, event_loop.Done()) if is_awaited(client) else None


class Queue(_Shared):
    """A distributed FIFO queue. Each value is delivered to one consumer. It can be passed to tasks.

    Parameters
    ----------
    name
        The cluster-wide name. By default a unique name is generated.
    client
        The client to use; by default the one from :func:`starling.get_client`.
    maxsize
        The size at which :meth:`put` blocks; 0 for no such limit.

    Examples
    --------
    >>> parts = Queue("parts")
    >>> parts.put(client.submit(sum, range(10)))
    >>> parts.qsize()
    1
    >>> parts.get().result()
    45
    >>> parts.close()
    """

    def __init__(self, name: str | None = None, client: Client | None = None, maxsize: int = 0) -> None:
        super().__init__(name, client)
        self.maxsize = maxsize

    def put(self, value: Any, timeout: float | str | None = None) -> None:
        """Adds a value at the end, or raises `TimeoutError` if the queue stays full.

        Parameters
        ----------
        value
            Up to 700 KB when pickled. It may be or contain futures, whose results the cluster then keeps.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """
        limits = {"maxsize": self.maxsize, "wait_ms": _milliseconds(timeout)}
        check = _or_timeout(_ignore_response, f"the queue {self.name} has been full for {timeout} s")
        return self._store(value, lambda text: self._make_request("put", value=text, **limits), check, self.maxsize > 0)

    def get(self, timeout: float | str | None = None, batch: bool | int = False) -> Any:
        """Waits for a value, and removes and returns it. Raises `TimeoutError` if none arrives in time.

        A value that arrives just as Ctrl-C interrupts the wait is put back at the end of the queue.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        batch
            True to return a list of all available values. An integer waits for that many, and cannot have a timeout.
        """
        if batch:
            if batch is not True and timeout is not None:
                raise NotImplementedError("a batch of a given size has no timeout: pass batch=True, or no timeout")
            return (
                self._get_batch(batch)
                if is_awaited(self._resolved_client())
                else self._resolved_client().sync(self._get_batch, batch, asynchronous=False)
            )
        load = _or_timeout(self._load, f"the queue {self.name} has been empty for {timeout} s")
        return self._rpc("get", load, self._requeue, wait_ms=_milliseconds(timeout))

    async def _get_batch(self, size: bool | int) -> list[Any]:
        texts: list[str] = []
        count, wait_ms = (await cast(Any, self.qsize()), 0) if size is True else (size, None)
        try:
            while len(texts) < count and (
                text := await self._rpc("get", lambda it: it, self._requeue, wait_ms=wait_ms)
            ):
                texts.append(text)
        except BaseException:
            for text in texts:
                self._requeue(text)
            raise
        return self._load_batch(texts)

    def _load_batch(self, texts: list[str]) -> list[Any]:
        """If a value cannot be loaded, the others go back to the queue."""
        client, values = self._resolved_client(), []
        for index, text in enumerate(texts):
            try:
                values.append(_shared_values.load(text, client))
            except BaseException:
                for other in texts[:index] + texts[index + 1 :]:
                    self._requeue(other)
                _shared_values.unlink(text, client._session)
                raise
        for text in texts:
            _shared_values.unlink(text, client._session)
        return values

    def _load(self, text: str) -> Any:
        return self._load_batch([text])[0]

    def _requeue(self, text: str) -> None:
        self._make_request("put", value=text, maxsize=0, wait_ms=None).send()

    def qsize(self) -> int:
        """The number of values in the queue."""
        return self._rpc("length", int)

    def close(self) -> None:
        """Accepted for compatibility with Dask, and ignored: a queue exists as long as it has values."""

    def __reduce__(self) -> tuple[Any, ...]:
        return Queue, (self.name, None, self.maxsize)
