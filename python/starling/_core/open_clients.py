"""The registry of this process's open clients: the default client, the current client, and Dask's scheduler.

As in Dask, calls such as `x.compute()` and `Lock()` find their client implicitly. This module decides which client they
get, and notifies the integration with Dask whenever that changes.
"""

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
    from starling._core.client_base import ClientBase
    from starling.client import Client

client_class: type[Client]
"""`starling.client` registers its class here, for the lower layers that create clients."""
listeners: Final[list[Callable[[Client | _Scheduler | None, bool], None]]] = []
"""Called after each change, with the scheduler that Dask should use, and whether any client is open."""
installers: Final[list[Callable[[], None]]] = []
"""Called after each change that leaves a client open. Each attaches the patches of a feature, once."""
are_open = False
"""True while any client is open, and in a process that runs tasks. Patches have no effect otherwise."""

current: Final[contextvars.ContextVar[Client | None]] = contextvars.ContextVar("current_client", default=None)
"""The client of the enclosing :func:`as_current`."""

_lock = threading.RLock()
_clients: weakref.WeakSet[Client] = weakref.WeakSet()
_defaults: list[Client] = []
"""Strong references to the open clients created with `set_as_default`, so that the program need not keep any."""
_current_blocks = 0
"""The number of active :func:`as_current` blocks across all threads."""
_fallback: _Scheduler | None = None
"""Dask's scheduler while there is no default client."""
slot_client: Client | None = None
"""The client shared by this process's tasks, created on first use. It is never closed."""


def add(client: Client, is_default: bool) -> None:
    """Records a client that has connected."""
    with _lock:
        _clients.add(client)
        if is_default:
            _defaults.append(client)
    _notify_listeners()


def remove(client: Client) -> None:
    """Forgets a client that is closed."""
    if client is slot_client:
        return
    with _lock:
        _clients.discard(client)
        if client in _defaults:
            _defaults.remove(client)
    _notify_listeners()


def make_default(client: Client) -> None:
    """Makes an open client the newest default client."""
    with _lock:
        _defaults[:] = [*(other for other in _defaults if other is not client), client]
    _notify_listeners()


def all_open() -> set[Client]:
    """The clients that have not been closed."""
    with _lock:
        return set(_clients)


def is_open(client: Client) -> bool:
    """True until the client is closed or has lost its cluster."""
    return not client._session.is_over and client in _clients


def has_others(client: ClientBase) -> bool:
    """True if another open client shares this one's session."""
    with _lock:
        return any(other is not client and other._session is client._session for other in _clients)


def default() -> Client | None:
    """The newest open default client, or else the tasks' client."""
    with _lock:
        return next(filter(is_open, reversed(_defaults)), slot_client)


def task_client() -> Client | None:
    """The client of the task, actor or plugin that runs here, if there is one."""
    if (slot := task_context.current_slot()) is not None:
        return slot.client()
    return None if (worker := thread_context.worker.get()) is None else worker.host.client()


def find() -> Client | None:
    """The current client, or else the running task's client, or else the default client."""
    return current.get() or task_client() or default()


def get() -> Client:
    """Like :func:`find`, but raises `ValueError` if there is none."""
    return required(find())


def for_primitive(primitive: object) -> Client:
    """Like :func:`get`, for a lock, event, queue or variable that has no client of its own."""
    if (client := find()) is None:
        raise _NoClientError(f"{primitive!r} is not properly initialized, since there is no client: create one first")
    return client


class _NoClientError(RuntimeError, ValueError):
    """Dask raises a `RuntimeError` here, and a `ValueError` wherever else a client is missing."""


def required(client: Client | None) -> Client:
    """Returns the client, and raises `ValueError` for `None`."""
    if client:
        return client
    raise ValueError("there is no client: create one with starling.Client()")


def connected_to(address: str) -> Client | None:
    """An open client that was created with this address."""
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
    _notify_listeners()


def serve_tasks(has_distributed: bool) -> None:
    """In a worker process: makes Dask compute on the cluster. Without the real `distributed`, Dask finds the shim by
    itself."""
    global _fallback
    _fallback = TASKS_SCHEDULER if has_distributed else None
    _announce(_fallback, has_clients=True)


def _notify_listeners() -> None:
    """Sets the newest blocking default client as Dask's scheduler."""
    with _lock:
        scheduler: Any = next((client for client in reversed(_defaults) if not client._is_async), _fallback)
        scheduler = _CURRENT_CLIENT if _current_blocks else scheduler
        _announce(scheduler, has_clients=bool(_clients))


def _announce(scheduler: Client | _Scheduler | None, has_clients: bool) -> None:
    global are_open
    are_open = has_clients
    for listener in listeners:
        listener(scheduler, has_clients)
    for install in installers if has_clients else ():
        install()


class _Scheduler:
    """A blocking Dask scheduler. Without a client it implements `scheduler="starling"`, and uses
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
"""The scheduler in tasks, where Dask would otherwise consult the real `distributed`."""


class _CurrentClient:
    """The scheduler inside `as_current`. Dask takes it for a client because of the class's name, and computes with its
    `get`. Libraries find the client through that method."""

    asynchronous = False

    @property
    def get(self) -> Callable[..., Any]:
        client = find()
        return TASKS_SCHEDULER if client is None or client.asynchronous else client.get


_CURRENT_CLIENT: Final = _CurrentClient()


@atexit.register
def close_all(is_chosen: Callable[[Client], bool] = lambda _: True) -> None:
    """Closes the chosen clients when the program exits. First, while all clusters are still running, it waits for the
    writing statements of all clients."""
    for client in list(_clients):
        if not client._session._is_forked:
            with event_loop.blocking():
                client._statements.finish_at_exit()
    for client in list(_clients):
        if client._session._is_forked or not is_chosen(client):
            continue
        client._session.deferrals.abandon_all()
        if client._owned is not None:
            # Ctrl-C only ends the wait for running calls.
            with event_loop.blocking(), contextlib.suppress(KeyboardInterrupt):
                client.close()
