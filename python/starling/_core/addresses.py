"""Parses and matches the addresses of schedulers, `tcp://HOST:PORT`, and of workers, `tcp://HOST:PORT/ID`.

`crates/pyhost/src/address.rs` generates the addresses in Dask's form, since programs for Dask parse them, and select
workers by them. Most functions here mirror `distributed.comm`.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final

DEFAULT_PORT: Final = 8786

worker_name_lookups: Final[dict[str, Callable[[str], str | None]]] = {}
"""For each Dask cluster that this process runs Starling in, a function from the address of a Dask worker to the name of
its Starling node."""

_NUMBER_DIGITS_MAX: Final = 7
"""A longer number may be the prefix of a node's id."""
_LOCATION: Final = r"(?:\[(?P<ipv6>[^]]+)\]|(?P<host>[^:/[\]]*))(?::(?P<port>\d+))?(?:/.*)?"


def parse_address(addr: str, strict: bool = False) -> tuple[str, str]:
    """Splits an address into scheme and location. Unless `strict`, a missing scheme defaults to `tcp`."""
    if not isinstance(addr, str):
        raise TypeError(f"the address is a {type(addr).__qualname__}: give a string")
    scheme, _, location = addr.rpartition("://")
    if strict and not scheme:
        raise ValueError(f"{addr!r} has no scheme: write tcp://{location}")
    return scheme or "tcp", location


def unparse_address(scheme: str, loc: str) -> str:
    """The inverse of :func:`parse_address`."""
    return f"{scheme}://{loc}"


def normalize_address(addr: str) -> str:
    """The address with its scheme."""
    return unparse_address(*parse_address(addr))


def parse_host_port(address: str | tuple[str, int], default_port: str | int | None = None) -> tuple[str, int]:
    """The host and port of an address, with or without a scheme. Raises `ValueError` if there is no port."""
    if isinstance(address, tuple):
        return address
    parts = re.fullmatch(_LOCATION, parse_address(address)[1])
    if parts is None or (port := parts["port"] or default_port) is None:
        raise ValueError(f"{address!r} is not a host with a port: write HOST:PORT, or [HOST]:PORT for IPv6")
    return parts["ipv6"] or parts["host"], int(port)


def unparse_host_port(host: str, port: int | None = None) -> str:
    """The inverse of :func:`parse_host_port`."""
    host = f"[{host}]" if ":" in host and not host.startswith("[") else host
    return host if port is None else f"{host}:{port}"


def get_address_host_port(addr: str, strict: bool = False) -> tuple[str, int]:
    """The host and port of an address. With `strict` it must have a scheme."""
    return parse_host_port(parse_address(addr, strict)[1])


def get_address_host(addr: str) -> str:
    """The host of an address."""
    return parse_host_port(addr, DEFAULT_PORT)[0]


def resolve_address(addr: str) -> str:
    """Replaces the host name in an address by its IP address."""
    (scheme, location), (host, port) = parse_address(addr), parse_host_port(addr)
    return unparse_address(scheme, unparse_host_port(ensure_ip(host), port) + "".join(location.partition("/")[1:]))


def get_local_address_for(addr: str) -> str:
    """The local address, without a port, through which this machine reaches `addr`."""
    ip = ensure_ip(get_address_host(addr))
    return unparse_address(parse_address(addr)[0], unparse_host_port(get_ip(ip)))


def ensure_ip(hostname: str) -> str:
    """Resolves a host name to an IP address, preferring IPv4."""
    found = socket.getaddrinfo(hostname or "localhost", None, type=socket.SOCK_STREAM)
    return str(min(found, key=lambda entry: entry[0] != socket.AF_INET)[4][0])


def ip_to_listen_on(host: str) -> str:
    """Like :func:`ensure_ip`, but raises `ValueError` with advice."""
    try:
        return ensure_ip(host)
    except (OSError, UnicodeError) as error:
        raise ValueError(f"the host {host!r} is unknown: give a name or IP address of this machine ({error})") from None


def get_ip(host: str = "198.51.100.1", port: int = 80) -> str:
    """The local IP address through which this machine reaches a host, or the loopback address if there is no route.

    Only the routing table is read, and nothing is sent. The default is an address that is reserved for documentation,
    so it gives the interface of the default route.
    """
    family, loopback = (socket.AF_INET6, "::1") if ":" in host else (socket.AF_INET, "127.0.0.1")
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, port))
            return str(probe.getsockname()[0])
    except OSError:
        return loopback


def is_ticket(address: object) -> bool:
    """True for a ticket, even a truncated one. Tickets are secrets, and must not reach messages or other processes."""
    return isinstance(address, str) and "starling://" in address


def to_join(address: str) -> str:
    """Formats an address for the `--join` option of `starling`."""
    scheme, location = parse_address(address)
    if scheme not in ("tcp", "tls"):
        raise ValueError(f"Starling has no protocol {scheme!r}: give tcp://HOST:PORT, which is encrypted")
    return location if location.startswith("/") else location.partition("/")[0]


def is_among(address: str, endpoints: Collection[str]) -> bool:
    """True if a user-supplied address resolves to one of these `HOST:PORT` endpoints."""
    try:
        multiaddress = re.match(r"/\w+/([^/]+)/tcp/(\d+)", address)
        host, port = multiaddress.groups() if multiaddress else parse_host_port(address, DEFAULT_PORT)
        return any(unparse_host_port(form(host), int(port)) in endpoints for form in (str, ensure_ip))
    except (OSError, ValueError):
        return False


def to_worker_name(name: str) -> str:
    """Maps a Dask worker's address to its node's name, when running inside a Dask cluster. Other names are kept."""
    for look_up in list(worker_name_lookups.values()):
        for address in (name, f"tcp://{name}", f"tls://{name}"):
            if node_name := look_up(address):
                return node_name
    return name


def is_named(worker: Mapping[str, Any], name: str) -> bool:
    """True if `name` is the worker's address, name, host, IP address, `HOST:PORT`, or a prefix of its id."""
    location, _, short_id = parse_address(name)[1].partition("/")
    if name in (worker["name"], worker["host"]):
        return True
    # Clusters number their workers, and an absent worker's number must not select another worker.
    is_number = name.isdigit() and len(name) <= _NUMBER_DIGITS_MAX
    if not is_number and worker["id"].startswith(name):
        return True
    if short_id:
        return name.startswith("tcp://") and bool(worker["id"].startswith(short_id))
    return location in (to_join(worker["address"]), get_address_host(worker["address"]))


def select(workers: list[dict[str, Any]], names: str | Iterable[str] | None) -> list[dict[str, Any]]:
    """The workers that match any of the names, or all workers if no names are given."""
    wanted = [names] if isinstance(names, str) else list(names or ())
    ids: set[str] = set()
    for name in map(to_worker_name, wanted):
        # A name such as "a" may also be a prefix of another worker's id.
        exact = [worker for worker in workers if name in (worker["name"], worker["host"])]
        ids.update(worker["id"] for worker in exact or workers if is_named(worker, name))
    return [worker for worker in workers if not wanted or worker["id"] in ids]
