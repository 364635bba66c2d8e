"""Finds out whether a plain address or a scheduler file belongs to Dask's scheduler."""

from __future__ import annotations

import json
import os
import socket
import types
from typing import Final

from starling._clusters.takeover.target import Target, has_distributed
from starling._core import addresses
from starling._settings.security import has_certificates

_GREETING_SECONDS: Final = 5.0
_GREETING_BYTES_MAX: Final = 4096


def find_target(
    address: str | None, scheduler_file: str | os.PathLike[str] | None, security: object, has_tried_starling: bool
) -> Target | None:
    """The scheduler of Dask at the address, or in the file. `None` if a node of Starling may be there instead."""
    # Whoever gives a secret expects the cluster to prove that it has it.
    if os.environ.get("STARLING_SECRET") or addresses.is_ticket(address) or not has_distributed():
        return None
    address = address or _address_in(scheduler_file)
    if not address:
        return None
    scheme, _ = addresses.parse_address(address)
    if has_certificates(security):
        is_dask = True
    elif scheme == "tcp":
        is_dask = _greets_like_dask(address)
    else:
        # Starling takes `tls://` for `tcp://`.
        is_dask = scheme != "inproc" and (scheme != "tls" or has_tried_starling)
    if not is_dask:
        return None
    target = Target.of(types.SimpleNamespace(scheduler_address=address), security)
    return target and target._replace(cluster=None)


def _address_in(scheduler_file: str | os.PathLike[str] | None) -> str | None:
    try:
        with open(scheduler_file or "") as file:
            return str(json.load(file)["address"])
    except (LookupError, OSError, TypeError, ValueError):
        return None


def _greets_like_dask(address: str) -> bool:
    """Dask's servers speak first. A node waits for its peer, and so closes this connection without a word."""
    try:
        with socket.create_connection(addresses.get_address_host_port(address), _GREETING_SECONDS) as connection:
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile("rb") as stream:
                return b"pickle-protocol" in stream.read(_GREETING_BYTES_MAX)
    except (OSError, OverflowError, ValueError):
        return False
