"""Connects a `Client` to a running cluster, according to its arguments."""

from __future__ import annotations

import json
import os
import socket
import sys
import threading
import time
import warnings
from collections.abc import Mapping
from typing import Any, Final

from starling._clusters.deploy.companion import Companion
from starling._core import addresses
from starling._core.durations import deadline
from starling._diagnostics import stalls, versions
from starling._protocol.call_format import StandIn
from starling._settings.config import user_settings
from starling._settings.security import has_certificates
from starling.errors import ClusterLost

_RETRY_SECONDS: Final = 0.2
_UNKNOWN_HOST_SECONDS: Final = 30.0
"""How long Dask waits for a host's name, such as that of a new service of Kubernetes."""
_IGNORED_CLIENT_OPTIONS: Final = {"connection_limit", "deserializers", "extensions", "security", "serializers"}
"""Options of Dask's client that have no effect. Connections are always encrypted."""
_PICKLE_COMPATIBLE: Final = {"cuda", "dask", "error", "msgpack", "pickle"}
"""Dask's own serializers, which give the same values as pickle."""


def refuse_certificates(security: object) -> None:
    if has_certificates(security):
        raise TypeError(
            "Starling does not use TLS certificates: leave out security, and pass the cluster's secret_file"
        )


def refuse_web_link(address: object) -> None:
    # The message leaves out the link, since a dashboard's has a token.
    if isinstance(address, str) and address.strip().lower().startswith(("http://", "https://")):
        raise ValueError(
            "the address is an http link, like that of a dashboard, and not the address of a cluster: pass the "
            "scheduler's address, such as 'tcp://HOST:8786', which is `client.scheduler.address` or "
            "`cluster.scheduler_address` in the program that has started it"
        )


def cluster_options(options: dict[str, Any]) -> dict[str, Any]:
    """Filters a client's keyword arguments down to the options for its cluster."""
    for name in ("serializers", "deserializers"):
        if (given := options.get(name)) is not None and not {"pickle"} <= set(given) <= _PICKLE_COMPATIBLE:
            warnings.warn(f"{name}={given!r} has no effect: all values are sent and loaded as pickles", stacklevel=3)
    if options.get("extensions"):
        warnings.warn("extensions has no effect: the client does not create them", stacklevel=3)
    return {name: value for name, value in options.items() if name not in _IGNORED_CLIENT_OPTIONS}


def configured_address() -> str | None:
    """Dask's `scheduler-address` setting. It applies only after `as_distributed`, since it is meant for Dask."""
    if not StandIn.is_used:
        return None
    if "dask.config" not in sys.modules and (address := os.environ.get("DASK_SCHEDULER_ADDRESS")):
        return address
    return user_settings().get("scheduler-address") or None


def warn_of_unused_address(settings: Mapping[str, Any]) -> None:
    """For a client that starts a local cluster where Dask's would connect."""
    if settings.get("scheduler-address"):
        warnings.warn(
            "this client starts a local cluster, although DASK_SCHEDULER_ADDRESS or Dask's scheduler-address is set: "
            "to connect there, pass the address to Client, or call starling.as_distributed() first",
            stacklevel=3,
        )


def is_refusal(error: Exception) -> bool:
    """True if a companion has failed to join for a reason that waiting for the scheduler does not remove."""
    return isinstance(error, ClusterLost) and error.code not in ("nobody_listens", "other")


def _loopback_address_in(scheduler_file: str | os.PathLike[str]) -> str | None:
    """The address in the file, if it is the only one and on loopback. The secret of a local cluster is found only by
    its address."""
    try:
        with open(scheduler_file) as file:
            content = json.load(file)
        address: str = content["address"]
        is_only = len(content.get("addresses", ())) <= 1
        # A new scheduler may still replace a stale file.
        return address if is_only and address.startswith("tcp://127.0.0.1:") and not _is_refused(address) else None
    except (AttributeError, LookupError, OSError, TypeError, ValueError):
        return None


def _is_refused(address: str) -> bool:
    """True if the host answers that nobody listens at this address."""
    try:
        socket.create_connection(addresses.get_address_host_port(address), _RETRY_SECONDS).close()
    except (OSError, ValueError) as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def _is_unknown_host(address: str) -> bool:
    try:
        socket.getaddrinfo(*addresses.get_address_host_port(address))
    except (OSError, ValueError) as error:
        return isinstance(error, socket.gaierror)
    return False


def join(
    address: str | None,
    scheduler_file: str | os.PathLike[str] | None,
    name: str | None,
    secret_file: str | None,
    insecure: bool,
    timeout: float | None,
    is_watched: bool = True,
) -> Companion:
    """Starts a companion (the `starling client` subprocess) that joins a cluster by address, ticket or scheduler
    file. If `is_watched`, it warns of stalls and of different versions."""
    ticket = address if addresses.is_ticket(address) else None
    if ticket and (secret_file or insecure):
        raise ValueError("a ticket replaces the secret: leave out secret_file and insecure")
    if address is None and scheduler_file is not None:
        address = _loopback_address_in(scheduler_file)
    if address is None:
        arguments = ["--scheduler-file", str(scheduler_file)]
    else:
        arguments = [] if ticket else ["--join", addresses.to_join(address)]
    arguments += ["--name", name] if name else []
    arguments += ["--secret-file", secret_file] if secret_file else []
    arguments += ["--insecure"] if insecure else []
    time_left = deadline(timeout)
    try:
        companion = Companion(arguments, timeout, {}, ticket)
    except ClusterLost:
        # Dask programs may start together with their scheduler.
        if not StandIn.is_used or address is None or ticket:
            raise
        time_left_for_host = deadline(_UNKNOWN_HOST_SECONDS)
        while _is_unknown_host(address):
            if time_left() == 0 or time_left_for_host() == 0:
                raise
            time.sleep(_RETRY_SECONDS)
        while _is_refused(address) and time_left() != 0:
            time.sleep(_RETRY_SECONDS)
        if time_left() == 0:
            raise
        companion = Companion(arguments, timeout, {}, ticket)
    # The version check runs tasks, which a viewer may not do.
    if is_watched and not companion.is_viewer:
        threading.Thread(
            target=versions.watch, args=(companion.session,), name="starling-versions", daemon=True
        ).start()
        stalls.watch(companion.session)
    return companion
