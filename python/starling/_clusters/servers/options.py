"""The constructor arguments of Dask's servers: those that no node uses, and ports."""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from starling._clusters.deploy.remote_clusters import refuse_certificates
from starling._settings import config, keywords, table
from starling._settings.support import Support, SupportStatus, no_effect, warns

_COMMON: Final = {
    **dict.fromkeys(
        ("connection_args", "connection_limit", "deserialize", "timeout"),
        no_effect("Nodes manage their own connections."),
    ),
    **dict.fromkeys(("io_loop", "loop"), no_effect("The node runs in a process of its own.")),
    **dict.fromkeys(("handlers", "stream_handlers"), warns("Nodes do not speak Dask's protocol: use `Client.run`.")),
    **dict.fromkeys(("deserializers", "serializers"), warns("All values are sent as pickles.")),
    "protocol": table.PROTOCOL,
    "security": table.CERTIFICATES,
}
WORKER_KEYWORDS: Final[dict[str, Support]] = {
    **_COMMON,
    **dict.fromkeys(("dashboard", "dashboard_address"), no_effect("The scheduler's dashboard shows all workers.")),
    "WorkerStateClass": warns("The node holds the worker's state: observe it with a `WorkerPlugin`."),
    "heartbeat_interval": no_effect("Nodes choose the interval of their heartbeats."),
    "listen_address": warns("Pass `host` and the port."),
    "nanny": no_effect("A `Nanny` starts its own worker."),
    "silence_logs": no_effect("The node logs only errors, unless `STARLING_LOG` is set."),
}
"""The arguments of `Worker` and `Nanny` besides their own, and those that `LocalCluster` passes on to workers."""
SCHEDULER_KEYWORDS: Final[dict[str, Support]] = {
    **_COMMON,
    "contact_address": warns(
        "The scheduler announces the address on which it listens: workers must use the other one."
    ),
    "local_directory": no_effect("The scheduler writes no files."),
}
"""The same for `Scheduler`."""

_HARMLESS_PROTOCOLS: Final = ("inproc", "tcp", "tls")


def worker_settings(kind: str, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The settings for which a worker's remaining arguments stand. Warns of those that have no effect."""
    return keywords.worker_settings(_check(kind, arguments, WORKER_KEYWORDS, keywords.WORKER_KEYWORDS))


def scheduler_settings(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Like :func:`worker_settings`, for a scheduler."""
    return keywords.scheduler_settings(_check("Scheduler", arguments, SCHEDULER_KEYWORDS, keywords.SCHEDULER_KEYWORDS))


def _check(
    kind: str, arguments: Mapping[str, Any], known: Mapping[str, Support], others: Collection[str]
) -> dict[str, Any]:
    """Checks the arguments in `known`, and returns those among `others`."""
    if unknown := sorted(arguments.keys() - {*known, *others}):
        raise TypeError(f"{kind} has no option {', '.join(unknown)}: help({kind}) lists its options")
    refuse_certificates(arguments.get("security"))
    for name, value in arguments.items():
        is_harmless = name == "security" or (name == "protocol" and str(value).partition(":")[0] in _HARMLESS_PROTOCOLS)
        if name in known and known[name].status is SupportStatus.WARNS and value and not is_harmless:
            config.warn(f"The argument {name}", known[name])
    return {name: value for name, value in arguments.items() if name not in known}


def choose_port(ports: int | str | Collection[int] | None) -> int:
    """Returns a single port unchanged, and otherwise the first free one of `"FIRST:LAST"` or a collection."""
    if isinstance(ports, str):
        first, _, last = ports.partition(":")
        ports = range(int(first), int(last) + 1) if last else int(first or 0)
    if ports is None or isinstance(ports, int):
        return ports or 0
    if (port := first_free_port(ports)) is None:
        raise ValueError(f"none of the ports {ports} is free: pass other ports, or 0 for any free port")
    return port


def first_free_port(ports: Iterable[int]) -> int | None:
    """The first port on which nothing listens."""
    for port in ports:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("", port))
            except OSError:
                continue
        return port
    return None
