"""The part of Dask's settings that concerns a client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from starling._core.durations import seconds
from starling._settings import config, loggers
from starling.plugins._preload import Preload


class _Default(int):
    """A default argument that can be told from the same number given by the caller."""


DEFAULT_TIMEOUT: Final = _Default(60)


def connect_seconds(timeout: float | str | None, settings: Mapping[str, Any]) -> float | None:
    """The time for which a client tries to join a running cluster."""
    is_default = timeout is DEFAULT_TIMEOUT
    return seconds(settings.get("distributed.comm.timeouts.connect", timeout) if is_default else timeout)


def apply(client: object, settings: Mapping[str, Any]) -> list[Callable[[], object]]:
    """Sets up a new client of the user's program. Returns what it must call when it closes."""
    config.warn_of_unsupported(settings)
    loggers.configure(loggers.select(settings))
    preload = Preload.of(
        settings.get("distributed.client.preload") or (), settings.get("distributed.client.preload-argv") or ()
    )
    return preload.run_in_client(client)
