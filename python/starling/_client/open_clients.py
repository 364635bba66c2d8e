"""The open clients of this process: which is the default, which is current, and with which Dask computes."""

from __future__ import annotations

import atexit
import contextlib
import contextvars
import threading
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from starling._client import dask_config, event_loop

if TYPE_CHECKING:
    from starling.client import Client

current: Final[contextvars.ContextVar[Client | None]] = contextvars.ContextVar("current_client", default=None)
"""The client of the enclosing :func:`as_current`."""

_lock = threading.Lock()
_clients: weakref.WeakSet[Client] = weakref.WeakSet()
_defaults: list[Client] = []
"""The open clients that were made with `set_as_default`. A program need not keep them."""


def add(client: Client, is_default: bool) -> None:
    """Records a client that has connected."""
    with _lock:
        _clients.add(client)
        if is_default:
            _defaults.append(client)
    _tell_dask()


def remove(client: Client) -> None:
    """Forgets a client that is closed."""
    with _lock:
        _clients.discard(client)
        if client in _defaults:
            _defaults.remove(client)
    _tell_dask()


def is_open(client: Client) -> bool:
    """True until the client is closed or has lost its cluster."""
    return not client._session.is_over and client in _clients


def default() -> Client | None:
    """The default client that was made last and is open."""
    with _lock:
        return next(filter(is_open, reversed(_defaults)), None)


@contextlib.contextmanager
def as_current(client: Client) -> Iterator[None]:
    """Makes a client the current one of this context."""
    token = current.set(client)
    try:
        yield
    finally:
        current.reset(token)


def _tell_dask() -> None:
    """Makes the last default client Dask's scheduler. An asynchronous one cannot be that."""
    with _lock:
        scheduler = next((client for client in reversed(_defaults) if not client._is_async), None)
        has_clients = bool(_clients)
    dask_config.want(scheduler, has_clients)


@atexit.register
def _close_all() -> None:
    for client in list(_clients):
        if client._owned is not None and not client._session._is_forked:
            with event_loop.blocking():
                client.close()
