"""Finds out whether a plain address or a scheduler file belongs to Dask's scheduler."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import sys
import time
import types
from typing import Final

from starling._clusters.takeover.target import CandidateScheduler, has_distributed
from starling._core import addresses
from starling._core.durations import deadline
from starling._settings.security import has_certificates
from starling.errors import ClusterLost

_GREETING_SECONDS: Final = 5.0
_OPEN_GREETING_SECONDS: Final = 2.0
"""The wait on a connection that stays open. It delays the error for a node of Starling that has refused the client."""
_GREETING_BYTES_MAX: Final = 4096
_GREETING_MARK: Final = b"pickle-protocol"
_FILE_SECONDS_MAX: Final = 60.0
_FILE_POLL_SECONDS: Final = 0.1


def find_target(
    address: str | None, scheduler_file: str | os.PathLike[str] | None, security: object, has_tried_starling: bool
) -> CandidateScheduler | None:
    """The scheduler of Dask at the address, or in the file. `None` if a node of Starling may be there instead."""
    if not _may_take_over() or addresses.is_ticket(address):
        return None
    address = address or _address_in(scheduler_file)
    if not address:
        return None
    scheme, _ = addresses.parse_address(address)
    if has_certificates(security):
        is_dask = True
    elif scheme == "tcp":
        is_dask = _greets_like_dask(address) or (has_tried_starling and _greets_like_dask(address, stays_open=True))
    else:
        # Starling takes `tls://` for `tcp://`.
        is_dask = scheme != "inproc" and (scheme != "tls" or has_tried_starling)
    if not is_dask:
        return None
    target = CandidateScheduler.of(types.SimpleNamespace(scheduler_address=address), security)
    return target and target._replace(cluster=None)


def wait_for_file(scheduler_file: str | os.PathLike[str], timeout: float | None) -> None:
    """Waits until a scheduler has written the file, if that may be Dask's. A job script starts both together.

    The limit and the types of errors are those of a companion that waits for the file.
    """
    if not _may_take_over() or not _is_unwritten(scheduler_file):
        return
    print(f"waiting for the scheduler that writes {scheduler_file}", file=sys.stderr)
    limit = _FILE_SECONDS_MAX if timeout is None else min(timeout, _FILE_SECONDS_MAX)
    time_left = deadline(limit)
    while _is_unwritten(scheduler_file):
        if time_left() == 0:
            error = TimeoutError if limit == timeout else ClusterLost
            raise error(f"no scheduler has written {scheduler_file} in {limit:g} s: start one with this file")
        time.sleep(_FILE_POLL_SECONDS)


def _is_unwritten(path: str | os.PathLike[str]) -> bool:
    try:
        return os.path.getsize(path) == 0
    except OSError as error:
        # Joining explains the other errors.
        return isinstance(error, FileNotFoundError)


def _may_take_over() -> bool:
    # Whoever gives a secret expects the cluster to prove that it has it.
    return not os.environ.get("STARLING_SECRET") and has_distributed()


def _address_in(scheduler_file: str | os.PathLike[str] | None) -> str | None:
    try:
        with open(scheduler_file or "") as file:
            return str(json.load(file)["address"])
    except (LookupError, OSError, TypeError, ValueError):
        return None


def _greets_like_dask(address: str, stays_open: bool = False) -> bool:
    """Dask's servers speak first. A node waits for its peer, and so ends a half-closed connection without a word.

    Some proxies end such a connection too. With `stays_open` the greeting passes them, but a node costs the timeout.
    """
    timeout = _OPEN_GREETING_SECONDS if stays_open else _GREETING_SECONDS
    greeting = b""
    with (
        contextlib.suppress(OSError, OverflowError, ValueError),
        socket.create_connection(addresses.get_address_host_port(address), timeout) as connection,
    ):
        if not stays_open:
            connection.shutdown(socket.SHUT_WR)
        while _GREETING_MARK not in greeting and len(greeting) < _GREETING_BYTES_MAX:
            received = connection.recv(_GREETING_BYTES_MAX)
            if not received:
                break
            greeting += received
    return _GREETING_MARK in greeting
