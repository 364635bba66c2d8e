"""Distributed locks and semaphores."""

from __future__ import annotations

import contextlib
import hashlib
import os
import threading
import uuid
import weakref
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from starling import errors
from starling._core import open_clients, shared_names
from starling._core.durations import seconds
from starling._core.event_loop import in_thread
from starling._core.rpc import ask, is_awaited
from starling._core.rpc_request import RpcRequest
from starling._protocol import wire
from starling._protocol.call_format import StandIn
from starling._settings.nodes import lease_ms

if TYPE_CHECKING:
    from starling.client import Client

_Self = TypeVar("_Self", bound="_Holdable")

_SLOT_SECONDS: Final = 0.25
"""The time for which a task that waits for a lock keeps its slot."""
_PROCESS_SECONDS: Final = 5.0
"""The additional time for which it keeps its process to itself. It may hold a process-local lock that the next task
would take after ours. Sharing the process is needed only if the holder waits for queued tasks."""

_long_waits: set[RpcRequest] = set()
"""The lock requests of this process's tasks that have waited longer than that."""
_acquired: Final[weakref.WeakValueDictionary[str, _Leased]] = weakref.WeakValueDictionary()
"""The locks and semaphores that this process has acquired at some time, by their `id`."""


def _is_any_held() -> bool:
    locks = (reference() for reference in _acquired.valuerefs())
    return any(lock is not None and lock._tokens for lock in locks)


def _wait_for_lease(request: RpcRequest) -> Any:
    """Sends the request and waits. A blocked task yields in stages: first its slot, and then its process."""
    session = request.send()._session
    stages = (None, _SLOT_SECONDS), (wire.NOT_FOR_TASKS | wire.KEEPS_PROCESS, _PROCESS_SECONDS)
    if _long_waits or not any(session.wait_for(request.arrived, seconds, flags) for flags, seconds in stages):
        _long_waits.add(request)
        try:
            session.wait_for(request.arrived, None, wire.NOT_FOR_TASKS)
        finally:
            _long_waits.discard(request)
    return request.result()


def _wait_in_slot(request: RpcRequest) -> Any:
    """Sends the request and waits, without yielding the task's slot."""
    return request.send_and_wait(flags=None)


class _AwaitableBool(int):
    """An answer that is known immediately, but that asynchronous Dask programs await."""

    def __await__(self) -> Generator[Any, None, bool]:
        yield from ()
        return bool(self)


class _Holdable:
    """What `with`, or for an asynchronous client `async with`, acquires and releases."""

    acquire: Callable[..., Any]
    release: Callable[..., Any]
    _resolved_client: Callable[..., Client]

    def __enter__(self: _Self) -> _Self:
        if is_awaited(self._resolved_client()):
            raise TypeError(f"the client of the {type(self).__name__.lower()} is asynchronous: write `async with`")
        self.acquire()
        return self

    def __exit__(self, *error: object) -> None:
        self.release()

    async def __aenter__(self: _Self) -> _Self:
        if not is_awaited(self._resolved_client()):
            raise TypeError(f"the client of the {type(self).__name__.lower()} is not asynchronous: write `with`")
        await self.acquire()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.release()


class _Leased(_Holdable):
    """The base class of locks and semaphores: a named resource with a limited number of leases."""

    _leases: int | None = None
    _wait = staticmethod(_wait_for_lease)

    def __init__(self, name: str | None, client: Client | None) -> None:
        self.id = uuid.uuid4().hex
        self.name = f"{type(self).__name__.lower()}-{self.id}" if name in (None, "") else name
        self._client = client
        self._tokens: list[int] = []
        # The thread that has acquired it last.
        self._thread = 0

    def _resolved_client(self) -> Client:
        self._client = self._client or open_clients.for_primitive(self)
        return self._client

    def _request(self, operation: str, **details: Any) -> RpcRequest:
        session = self._resolved_client()._session
        return RpcRequest(session, operation, {"name": shared_names.encode(self.name), **details})

    def _acquire(self, limit: float | None) -> bool:
        request = self._request("acquire", wait=limit, leases=self._leases, lease_ms=lease_ms())
        return ask(self._resolved_client(), request, self._record_lease, self._release_late_lease, self._wait)

    def _record_lease(self, token: int | None) -> bool:
        if token is not None:
            self._tokens.append(token)
            _acquired[self.id] = self
            self._thread = threading.get_ident()
        return token is not None

    def _release_late_lease(self, token: int) -> None:
        with contextlib.suppress(errors.ClusterLost):
            self._request("release", token=token).send()

    def release(self) -> bool:
        """Releases the lock, or one lease of the semaphore, and returns true. Raises `RuntimeError` if this object
        holds none."""
        if not self._tokens or self._client is None:
            raise RuntimeError(f"Released too often: the {type(self).__name__.lower()} {self.name} is not held")
        return ask(self._client, self._request("release", token=self._tokens.pop()), lambda _: True, wait=_wait_in_slot)

    def get_value(self) -> int:
        """Returns the number of leases currently held across the cluster."""
        return ask(self._resolved_client(), self._request("holders", leases=self._leases), int, wait=_wait_in_slot)

    def close(self) -> Any:
        """Releases all leases held by this object. The cluster keeps no state for a lock or semaphore without
        holders."""
        return in_thread(self._release_all) if is_awaited(self._resolved_client()) else self._release_all()

    def _release_all(self) -> None:
        while self._tokens:
            self.release()

    def __await__(self: _Self) -> Generator[Any, None, _Self]:
        # Dask's semaphore must be awaited before its first use.
        yield from ()
        return self

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.name}>"


class Lock(_Leased):
    """A distributed lock, held by one client or task at a time. It can be passed to tasks.

    Parameters
    ----------
    name
        The cluster-wide name. By default a unique name is generated.
    client
        The client to use; by default the one from :func:`starling.get_client`.
    scheduler_rpc, loop
        Accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> with Lock("index") as lock:
    ...     lock.locked(), lock.get_value()
    (True, 1)
    >>> lock.acquire(timeout="1 minute")
    True
    >>> Lock("index").acquire(blocking=False)
    False
    >>> lock.release()
    True
    >>> lock.close()
    """

    def __init__(
        self,
        name: str | None = None,
        client: Client | None = None,
        *,
        scheduler_rpc: object = None,
        loop: object = None,
    ) -> None:
        super().__init__(name, client)

    def acquire(self, blocking: bool = True, timeout: float | str | None = None) -> bool:
        """Acquires the lock. Returns true on success, and false if it was not available in time.

        Parameters
        ----------
        blocking
            False to return immediately.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """
        if StandIn.is_used and not blocking and timeout is not None:
            raise ValueError("a call with blocking=False does not wait: leave out the timeout")
        if self._tokens and self._thread == threading.get_ident() and not is_awaited(self._resolved_client()):
            raise RuntimeError(f"the lock {self.name} is held already: release it first")
        return self._acquire(seconds(timeout) if blocking else 0.0)

    def locked(self) -> bool:
        """True if this object holds the lock. :meth:`get_value` also counts other holders."""
        is_held = bool(self._tokens)
        may_be_awaited = StandIn.is_used and self._client and is_awaited(self._client)
        return cast(bool, _AwaitableBool(is_held)) if may_be_awaited else is_held

    def __reduce__(self) -> tuple[Any, ...]:
        return Lock, (self.name,)


class _FileLock(Lock):
    """The lock under which Dask and xarray write a file. Its holders never wait for tasks, so waiters keep their
    slots."""

    _wait = staticmethod(_wait_in_slot)

    @classmethod
    def of(cls, path: object = None) -> _FileLock:
        """The lock for this path, or a new lock if `path` is not a path."""
        if not isinstance(path, (str, os.PathLike)):
            return cls()
        return cls(f"file-{hashlib.sha256(os.fsencode(os.path.realpath(path))).hexdigest()}")

    def __reduce__(self) -> tuple[Any, ...]:
        return _FileLock, (self.name,)


class Semaphore(_Leased):
    """A distributed semaphore, which limits how many clients and tasks hold it at a time. It can be passed to tasks.

    Parameters
    ----------
    max_leases
        The maximum number of concurrent leases. All users of a name must pass the same value.
    name
        The cluster-wide name. By default a unique name is generated.
    client
        The client to use; by default the one from :func:`starling.get_client`.
    scheduler_rpc, loop
        Accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> database = Semaphore(4, "database")
    >>> with database:
    ...     database.acquire(), database.get_value()
    ...     database.release()
    (True, 2)
    True
    >>> database.close()
    """

    def __init__(
        self,
        max_leases: int = 1,
        name: str | None = None,
        client: Client | None = None,
        *,
        scheduler_rpc: object = None,
        loop: object = None,
    ) -> None:
        if max_leases < 1:
            raise ValueError(f"max_leases is {max_leases}: pass at least 1")
        super().__init__(name, client)
        self._leases: int = max_leases

    def acquire(self, timeout: float | str | None = None) -> bool:
        """Acquires a lease. Returns true on success, and false if none was available in time.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        """
        return self._acquire(seconds(timeout))

    def __reduce__(self) -> tuple[Any, ...]:
        return Semaphore, (self._leases, self.name)
