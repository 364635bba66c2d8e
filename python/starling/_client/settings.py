"""The part of Dask's settings that concerns a client."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from starling import errors
from starling._clusters.deploy.companion import Companion
from starling._core.durations import deadline, seconds
from starling._protocol.call_format import StandIn
from starling._settings import config, loggers
from starling._settings.table import SETTINGS
from starling.plugins._preload import Preload

_CONNECT_TIMEOUT: Final = "distributed.comm.timeouts.connect"
_SECRET_SECONDS: Final = 5
_RETRY_SECONDS: Final = 0.25


class _Default(int):
    """A default argument that can be told from the same number given by the caller."""


DEFAULT_TIMEOUT: Final = _Default(60)


def connect_seconds(timeout: float | str | None, settings: Mapping[str, Any]) -> float | None:
    return seconds(settings.get(_CONNECT_TIMEOUT, timeout) if timeout is DEFAULT_TIMEOUT else timeout)


def connect(
    join: Callable[[float | None], Companion], timeout: float | str | None, settings: Mapping[str, Any]
) -> Companion:
    """Calls `join` with the timeout in seconds.

    A job script may start its client together with its scheduler. So a program written for Dask tries again while
    nobody listens, as there, and briefly while the scheduler has not yet created the user's secret.
    """
    is_default = timeout is DEFAULT_TIMEOUT
    limit = connect_seconds(timeout, settings)
    retry_seconds = seconds(settings.get(_CONNECT_TIMEOUT, SETTINGS[_CONNECT_TIMEOUT].default)) if is_default else limit
    time_left, time_left_for_secret = deadline(retry_seconds), deadline(_SECRET_SECONDS)
    while True:
        try:
            return join(limit)
        except errors.ClusterLost as error:
            is_early = error.code == "nobody_listens" or (error.code == "no_secret" and time_left_for_secret() != 0)
            if not (is_early and (StandIn.is_used or _CONNECT_TIMEOUT in settings)) or time_left() == 0:
                raise
        time.sleep(_RETRY_SECONDS)


def apply(client: object, settings: Mapping[str, Any]) -> list[Callable[[], object]]:
    """Sets up a new client of the user's program. Returns what it must call when it closes."""
    config.warn_of_unsupported(settings)
    loggers.configure(loggers.select(settings))
    preload = Preload.of(
        settings.get("distributed.client.preload") or (), settings.get("distributed.client.preload-argv") or ()
    )
    return preload.run_in_client(client)
