"""The open clients of this process: which is the default, which is current, and with which Dask computes."""

from __future__ import annotations

import atexit
import contextlib
import contextvars
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from starling._core import event_loop, task_context, thread_context

if TYPE_CHECKING:
    from starling.client import Client

client_class: type[Client]
"""`starling.client` registers its class here, for the lower layers that create clients."""
listeners: Final[list[Callable[[Client | _Scheduler | None, bool], None]]] = []
"""Are called after each change, with the scheduler that Dask is to use, and whether any client is open."""

current: Final[contextvars.ContextVar[Client | None]] = contextvars.ContextVar("current_client", default=None)
"""The client of the enclosing :func:`as_current`."""

_lock = threading.RLock()
_clients: weakref.WeakSet[Client] = weakref.WeakSet()
_defaults: list[Client] = []
"""The open clients that were made with `set_as_default`. A program need not keep them."""
_current_blocks = 0
"""The number of open blocks of :func:`as_current` on all threads."""
_fallback: _Scheduler | None = None
"""Dask's scheduler while there is no default client."""
of_slot: Client | None = None
"""The client of this process's tasks, once one has asked for it. It is never closed."""


def add(client: Client, is_default: bool) -> None:
    """Records a client that has connected."""
    with _lock:
        _clients.add(client)
        if is_default:
            _defaults.append(client)
    _tell_dask()


def remove(client: Client) -> None:
    """Forgets a client that is closed."""
    if client is of_slot:
        return
    with _lock:
        _clients.discard(client)
        if client in _defaults:
            _defaults.remove(client)
    _tell_dask()


def is_open(client: Client) -> bool:
    """True until the client is closed or has lost its cluster."""
    return not client._session.is_over and client in _clients


def default() -> Client | None:
    """The default client that was made last and is open, or else that of the tasks."""
    with _lock:
        return next(filter(is_open, reversed(_defaults)), of_slot)


def of_task() -> Client | None:
    """The client of the task, actor or plugin that runs here, if there is one."""
    if (slot := task_context.current_slot()) is not None:
        return slot.client()
    return None if (worker := thread_context.worker.get()) is None else worker.host.client()


def find() -> Client | None:
    """The current client, or else that of the running task, or else the default one."""
    return current.get() or of_task() or default()


def get() -> Client:
    """As :func:`find`, but raises `ValueError` if there is none."""
    return required(find())


def required(client: Client | None) -> Client:
    """Returns the client, and raises `ValueError` for `None`."""
    if client:
        return client
    raise ValueError("there is no client: create one with starling.Client()")


def connected_to(address: str) -> Client | None:
    """An open client that was made with this address."""
    with _lock:
        return next((client for client in _clients if client._address == address and is_open(client)), None)


@contextlib.contextmanager
def as_current(client: Client) -> Iterator[None]:
    """Makes a client the current one of this context."""
    token = current.set(client)
    _count_blocks(1)
    try:
        yield
    finally:
        _count_blocks(-1)
        current.reset(token)


def _count_blocks(count: int) -> None:
    global _current_blocks
    with _lock:
        _current_blocks += count
    _tell_dask()


def serve_tasks(has_distributed: bool) -> None:
    """In a slot: has Dask compute on the cluster. Without the real `distributed`, it finds the stand-in by itself."""
    global _fallback
    _fallback = TASKS_SCHEDULER if has_distributed else None
    for listener in listeners:
        listener(_fallback, True)


def _tell_dask() -> None:
    """Makes the last default client Dask's scheduler. An asynchronous one cannot be that."""
    with _lock:
        scheduler = next((client for client in reversed(_defaults) if not client._is_async), _fallback)
        scheduler = TASKS_SCHEDULER if _current_blocks else scheduler
        has_clients = bool(_clients)
        for listener in listeners:
            listener(scheduler, has_clients)


class _Scheduler:
    """A scheduler for Dask that always blocks. Without a client it is `scheduler="starling"`, and uses that of
    :func:`starling.get_client`."""

    _client: Client | None = None

    def __init__(self, client: Client | None = None) -> None:
        self._client = client

    def __call__(self, dsk: Any, keys: Any, **options: Any) -> Any:
        return self._choose_client().get(dsk, keys, **{**options, "asynchronous": False})

    def persist(self, collections: Any, **options: Any) -> Any:
        return self._choose_client().persist(collections, **options)

    def _choose_client(self) -> Client:
        return self._client or get()


TASKS_SCHEDULER: Final = _Scheduler()
"""The scheduler inside of `as_current`, and of tasks for which Dask would look into the real `distributed`."""


@atexit.register
def _close_all() -> None:
    for client in list(_clients):
        if client._owned is not None and not client._session._is_forked:
            with event_loop.blocking():
                client.close()
