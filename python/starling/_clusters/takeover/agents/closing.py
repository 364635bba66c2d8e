"""Finds out whether Dask's scheduler closes for good, or may be started again."""

from __future__ import annotations

import contextlib
import functools
import signal
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from starling._clusters.takeover.agents.wrapping import replaced


def has_gateway(scheduler: Any) -> bool:
    return any(type(plugin).__name__ == "GatewayPlugin" for plugin in scheduler.plugins.values())


class CloseWatcher:
    """Wraps the scheduler's `close`, since Dask gives its plugins no reason."""

    def __init__(self, scheduler: Any, undo: contextlib.ExitStack) -> None:
        self._scheduler = scheduler
        self._reason: str | None = None
        # `dask spec` gives no reason when it gets a signal.
        close = self._noting_reason(scheduler.close, "signal" if sys.argv[1:2] == ["spec"] else "shutdown")
        undo.enter_context(replaced(vars(scheduler), "close", close))
        if terminate := scheduler.handlers.get("terminate"):
            undo.enter_context(replaced(scheduler.handlers, "terminate", self._noting_reason(terminate, "shutdown")))

    def _noting_reason(self, close: Callable[..., Awaitable[None]], default: str) -> Callable[..., Awaitable[None]]:
        @functools.wraps(close)
        async def note(*args: object, **kwargs: object) -> None:
            self._reason = self._reason or str(kwargs.get("reason") or default)
            await close(*args, **kwargs)

        return note

    def deliberate_reason(self) -> str | None:
        """For a scheduler that is closing: why it will not return. `None` if it may, as after a pod's eviction."""
        if self._reason and not self._reason.startswith("signal"):
            return self._reason
        # A gateway starts no scheduler twice.
        if has_gateway(self._scheduler):
            return "the gateway has stopped it, on request or for being idle"
        if self._reason == f"signal-{signal.SIGINT.value}":
            return "its scheduler was interrupted"
        return None
