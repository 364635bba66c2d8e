"""The base class of the mixins that make up `Client`.

It declares the state that the mixins share. Lower layers can also use it as the type of a client, without importing
`Client` itself.
"""

from __future__ import annotations

import threading
import warnings
from typing import TYPE_CHECKING, Any

from starling._core import event_loop
from starling._core.assignable import assignable_property
from starling._core.journal_hooks import NO_JOURNAL, JournalHooks
from starling._core.key_scope import KeyScope
from starling._core.session import Session

if TYPE_CHECKING:
    from starling._diagnostics.events import Subscriptions
    from starling.cluster import Cluster


class ClientBase(event_loop.LoopOwner):
    """A cluster session and an event loop. :class:`starling.Client` combines the subclasses."""

    id: str
    cluster: Cluster | None
    _session: Session
    _subscriptions: Subscriptions
    _key_scope = KeyScope()
    _journal_hooks: JournalHooks = NO_JOURNAL
    _is_async = False
    """True for a client that was created with `asynchronous=True`."""

    @property
    def _runs_in_threads(self) -> bool:
        """True if this program started the cluster with `processes=False`."""
        return self.cluster is not None and self.cluster._runs_in_threads

    def _journal(self) -> JournalHooks:
        """The hooks for new tasks."""
        return self._journal_hooks.if_active()

    def _check_task_timeout(self, task_timeout: object, stacklevel: int = 3) -> None:
        if task_timeout is not None and self._runs_in_threads:
            warnings.warn(
                "task_timeout cannot stop a thread: with processes=False, the future fails with TaskTimeout, but its "
                "function runs on",
                stacklevel=stacklevel,
            )

    @assignable_property
    def asynchronous(self) -> bool:
        """True if methods return awaitables here: on the thread of :attr:`loop`, and for an asynchronous client.

        While the loop of an asynchronous client runs, its methods block in threads that run no event loop."""
        thread = event_loop.this_thread
        return (thread.runs_loop or (self._is_async and not self._is_beside_loop())) and not thread.is_blocking

    def _is_beside_loop(self) -> bool:
        """True in a thread without an event loop, while another thread runs the loop of this asynchronous client."""
        return False

    @assignable_property
    def loop(self) -> Any:
        """An event loop on another thread, with `add_callback` and `asyncio_loop`. It is Tornado's `IOLoop` if that
        package is installed."""
        return event_loop.shared_loop()

    def _wait_for_loop(self, done: threading.Event) -> None:
        self._session.wait_for(done)
