"""`MultiLock`: acquires several distributed locks together."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Any, Final

from starling._core import open_clients
from starling._core.durations import deadline
from starling._core.rpc import is_awaited
from starling.client import Client
from starling.lock import Lock, _Holdable

_RETRY_SECONDS: Final = (0.01, 0.1)
"""The range of the delay between attempts. It is jittered so that competing callers do not collide again."""


class MultiLock(_Holdable):
    """A set of named locks, acquired together. Holders with overlapping names exclude each other, and never deadlock.
    The namespace is separate from that of :class:`Lock`.

    It can be passed to tasks.

    Parameters
    ----------
    names
        The names, in any order.
    client
        The client to use; by default the one from :func:`starling.get_client`.

    Examples
    --------
    >>> accounts = MultiLock(["savings", "checking"])
    >>> accounts.acquire(), accounts.locked()
    (True, True)
    >>> MultiLock(["checking", "credit"]).acquire(blocking=False)
    False
    >>> accounts.release()
    """

    def __init__(self, names: Iterable[str] | None = None, client: Client | None = None) -> None:
        self.names = [names] if isinstance(names, str) else list(names or ())
        self._client = client
        self._held: list[Any] | None = None

    @property
    def client(self) -> Client:
        """The client through which the locks are held."""
        self._client = self._client or open_clients.get()
        return self._client

    def acquire(self, blocking: bool = True, timeout: float | str | None = None, num_locks: int | None = None) -> Any:
        """Acquires the locks, and returns true. If they are not available in time, acquires none and returns false.

        Parameters
        ----------
        blocking
            False to return immediately.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        num_locks
            Acquire only this many of the locks, whichever are free. Such a caller polls instead of queueing.
        """
        names = sorted(set(map(str, self.names)))
        if not 0 <= (num_locks or 0) <= len(names):
            raise ValueError(f"num_locks is {num_locks}: pass a number from 1 to {len(names)}")
        locks = [Lock(f"multi-lock/{name}", self.client) for name in names]
        return self._run(self._acquire, locks, num_locks or len(locks), deadline(timeout if blocking else 0))

    async def _acquire(self, locks: list[Any], count: int, time_left: Callable[[], float | None]) -> bool:
        import asyncio

        # Locks are always acquired in sorted order, and a caller that needs only some never blocks on one.
        wait = time_left if count == len(locks) else lambda: 0.0
        while not await _acquire_some(locks, count, wait):
            if time_left() == 0:
                return False
            await asyncio.sleep(random.SystemRandom().uniform(*_RETRY_SECONDS))
        self._held = locks
        return True

    def release(self) -> Any:
        """Releases the locks. Raises `ValueError` if they are not held."""
        held, self._held = self._held, None
        if held is None:
            raise ValueError(f"the locks {self.names} are not held: acquire them first")
        return self._run(_release, held)

    def locked(self) -> bool:
        """True if this object holds its locks."""
        return self._held is not None

    def _run(self, function: Callable[..., Any], *args: Any) -> Any:
        return self.client.sync(function, *args, asynchronous=is_awaited(self.client))

    def _resolved_client(self) -> Client:
        return self.client

    def __reduce__(self) -> tuple[Any, ...]:
        return MultiLock, (self.names,)

    def __repr__(self) -> str:
        return f"<MultiLock: {self.names}>"


async def _acquire_some(locks: list[Any], count: int, wait: Callable[[], float | None]) -> bool:
    """Acquires `count` of the locks, or none."""
    missing = count
    try:
        for index, lock in enumerate(locks):
            if not 0 < missing <= len(locks) - index:
                break
            missing -= await lock.acquire(timeout=wait())
        return missing == 0
    finally:
        if missing:
            await _release(locks)


async def _release(locks: list[Any]) -> None:
    """Releases all that are held, even if one was lost or the caller is cancelled."""
    import asyncio

    await asyncio.shield(asyncio.gather(*(lock.release() for lock in locks if lock.locked())))
