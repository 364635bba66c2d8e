"""Ends the cluster of a parallel job. The job keeps its allocation until the scheduler has heard of this."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from typing import Final

from starling import errors
from starling._clusters.deploy import connecting
from starling._clusters.servers.node import SCHEDULER_CLOSING, logger
from starling._clusters.servers.scheduler import SHUTDOWN_VARIABLE
from starling._core import event_loop
from starling._core.durations import deadline
from starling._core.session import Session

_TOTAL_SECONDS: Final = 180.0
_STEP_SECONDS: Final = 30.0
_CONFIRMATION_SECONDS: Final = 5.0
_LATE_WORKERS_SECONDS: Final = 20.0
"""How long to wait for workers that have not joined yet. They would fail to find the scheduler."""
_RETRY_SECONDS: Final = 0.5


def send_close_signal() -> None:
    """Replaces the function of dask-mpi, which asks only once, and leaves the other ranks running if that fails."""
    if (address := connecting.configured_address()) is not None and not shut_down(address):
        from mpi4py.run import set_abort_status

        set_abort_status(1)


def shut_down(address: str, secret_file: str | None = None, n_workers: int = 0) -> bool:
    """Asks the scheduler to shut down until it is closing or gone. Logs an error and returns false if that fails."""
    try:
        threading.Thread(daemon=True).start()
    except RuntimeError:
        # Python 3.12 starts no threads in `atexit` handlers, and a connection needs some.
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
        arguments = json.dumps([address, secret_file, n_workers]).encode()
        return subprocess.run([sys.executable, "-m", __name__], input=arguments, env=environment).returncode == 0
    time_left = deadline(_TOTAL_SECONDS)
    problem: object = "it has not confirmed the request"
    while time_left() != 0:
        try:
            companion = connecting.join(address, None, None, secret_file, False, _STEP_SECONDS, is_watched=False)
            with contextlib.closing(companion), event_loop.blocking():
                if n_workers:
                    with contextlib.suppress(TimeoutError):
                        companion.session.rpc("wait_for_workers", _LATE_WORKERS_SECONDS, count=n_workers)
                    n_workers = 0
                if _request(companion.session):
                    return True
        except (errors.StarlingError, TimeoutError) as error:
            problem = error
            if _is_gone(address, error):
                return True
            if connecting.is_refusal(error):
                break
        time.sleep(_RETRY_SECONDS)
    logger.error("the scheduler may still be running, so cancel the job if it does not end: %s", problem)
    return False


def _is_gone(address: str, error: Exception) -> bool:
    # A scheduler on loopback may have had a secret of its own, which it removes when it ends.
    is_local = "://127." in address or "://[::1]" in address
    return isinstance(error, errors.ClusterLost) and error.code in ("nobody_listens", *["no_secret"] * is_local)


def _request(session: Session) -> bool:
    """Returns true if the scheduler is closing, or is one that outlives its clients."""
    if (
        session.rpc("shared", _STEP_SECONDS, request={"get_variable": {"name": SHUTDOWN_VARIABLE, "wait_ms": 0}})
        is None
    ):
        return True
    # This also returns normally if an overloaded scheduler has not responded.
    if session.rpc("shut_down_cluster", _STEP_SECONDS) == "needs_secret":
        raise errors.StarlingError("a ticket cannot shut it down")
    closing = {"await_event": {"name": SCHEDULER_CLOSING, "wait_ms": None}}
    return bool(session.rpc("shared", _CONFIRMATION_SECONDS, request=closing))


if __name__ == "__main__":
    sys.exit(not shut_down(*json.load(sys.stdin)))
