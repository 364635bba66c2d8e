"""Waits for the running calls before a cluster is shut down.

Killing a call could leave its files half written. So a closing client releases its tasks, and gives the calls that have
already started a limited time to finish.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import time
from typing import Final

from starling import errors
from starling._core.durations import seconds
from starling._core.finishing_calls import describe_calls, name_of_call
from starling._core.session import Session

CLOSED: Final = "this client was closed: create a new one"
_TIMEOUT_SECONDS: Final = 30.0
_SILENT_SECONDS: Final = 1.0
"""Most calls end within this time, and need no message."""
_POLL_SECONDS: Final = 0.05
_REQUEST_SECONDS: Final = 8.0
_logger: Final = logging.getLogger("starling.client")


def let_calls_finish(session: Session, timeout: float | str | None, ends_cluster: bool) -> None:
    """Releases the session's pending tasks, and waits until the workers have finished their unneeded calls.

    The wait ends after `timeout`, or by default after the time in the setting `starling.close-timeout`. Unless
    `ends_cluster` is true, the tasks of other clients, of `fire_and_forget` and of datasets continue.
    """
    if session.is_over or session._is_forked or not session.finishing.lists_other_jobs:
        return
    limit = seconds(_configured_timeout() if timeout is None else timeout) or 0.0
    if limit <= 0:
        return
    started_at, is_announced = time.monotonic(), False
    while functions := _running_functions(session, ends_cluster):
        waited = time.monotonic() - started_at
        if waited >= limit:
            _logger.warning(
                "starling: killing %s after %g s: files may be half written", describe_calls(functions), limit
            )
            return
        if waited >= _SILENT_SECONDS and not is_announced:
            is_announced = True
            _logger.warning(
                "starling: waiting up to %g s for %s to finish before the cluster closes. Press Ctrl-C to kill them",
                limit,
                describe_calls(functions),
            )
        time.sleep(_POLL_SECONDS)


def _configured_timeout() -> float | str:
    config = sys.modules.get("dask.config")
    configured: float | str | None = None if config is None else config.get("starling.close-timeout", None)
    return os.environ.get("DASK_STARLING__CLOSE_TIMEOUT", _TIMEOUT_SECONDS) if configured is None else configured


def _running_functions(session: Session, ends_cluster: bool) -> list[str]:
    """The function of each call that is worth waiting for."""
    # A cluster that is lost or does not answer has nothing to wait for.
    with contextlib.suppress(errors.StarlingError, TimeoutError):
        # Other threads may have submitted tasks since the last poll.
        session.give_up_pending(CLOSED, cancels=ends_cluster)
        session._connection.wait_until_written()
        entries = session.rpc_in_slot("unneeded_calls", _REQUEST_SECONDS, is_closing=True, ends_cluster=ends_cluster)
        return [name_of_call(entry["call"]) for entry in entries if not entry["call"]["is_harmless_to_stop"]]
    return []
