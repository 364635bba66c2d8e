"""The size and addresses of this machine, for libraries that plan their own workers."""

from __future__ import annotations

import importlib
import logging
import math
import socket
from collections.abc import Collection
from typing import Final

from starling import _os
from starling._core.sizes import parse_bytes

CPU_COUNT: Final = _os.cpu_count()
MEMORY_LIMIT: Final = _os.memory_limit()


def nprocesses_nthreads(n: int = CPU_COUNT) -> tuple[int, int]:
    """How Dask divides `n` cores: the number of processes, and the threads of each."""
    threads = 1 if n <= 4 else max(count for count in range(1, math.isqrt(n) + 1) if n % count == 0)
    return n // threads, threads


def parse_memory_limit(
    memory_limit: str | float | None,
    nthreads: int,
    total_cores: int = CPU_COUNT,
    *,
    logger: logging.Logger | None = None,
) -> int | None:
    """The bytes for a size, a fraction of the machine's memory, or `"auto"`. `None` and 0 mean no limit."""
    if memory_limit == "auto":
        memory_limit = min(1, nthreads / total_cores)
    try:
        amount = float(memory_limit or 0)
    except ValueError:
        size = parse_bytes(str(memory_limit))
    else:
        size = int(amount if amount > 1 else amount * MEMORY_LIMIT)
    if size > MEMORY_LIMIT and logger is not None:
        logger.warning("the memory limit %s is lowered to this machine's %d bytes", memory_limit, MEMORY_LIMIT)
    return min(size, MEMORY_LIMIT) or None


def get_ip_interface(ifname: str) -> str:
    """The IPv4 address of a network interface. Needs psutil."""
    interfaces = importlib.import_module("psutil").net_if_addrs()
    addresses = {
        name: it.address for name, found in interfaces.items() for it in found[::-1] if it.family == socket.AF_INET
    }
    if ifname not in addresses:
        raise ValueError(f"no interface {ifname!r} has an IPv4 address: use one of {', '.join(addresses)}")
    return str(addresses[ifname])


def parse_ports(port: int | str | Collection[int] | None) -> list[int] | list[None]:
    """The ports that a number, a collection or an inclusive range `"FIRST:LAST"` names."""
    if port is None:
        return [None]
    if isinstance(port, str) and ":" in port:
        first, last = map(int, port.split(":"))
        if last <= first:
            raise ValueError(f"{port!r} is not a range of ports: pass the lower port first")
        return list(range(first, last + 1))
    ports = [int(port)] if isinstance(port, (int, str)) else list(port)
    if not all(isinstance(each, int) for each in ports):
        raise TypeError(f"{port!r} is not a collection of ports: pass integers")
    return ports
