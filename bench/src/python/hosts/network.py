"""Hosts that are network namespaces on one bridge. The caller runs in a namespace of its own, so no packet leaves."""

from __future__ import annotations

import os
import subprocess
import time

import psutil

BRIDGE_ADDRESS = "10.51.0.1"
INTERFACE = "eth0"
_PORT_PREFIX = "port"


def create_bridge() -> None:
    _run("ip link set lo up")
    _run("ip link add bridge0 up type bridge")
    _run(f"ip address add {BRIDGE_ADDRESS}/16 dev bridge0")


def add_host(number: int, rate: str) -> list[str]:
    """Connects a new host with this rate in each direction. Returns the prefix that runs a command on it."""
    anchor = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
    while os.stat(f"/proc/{anchor.pid}/ns/net").st_ino == os.stat("/proc/self/ns/net").st_ino:
        time.sleep(0.005)
    on_host, port = f"nsenter --net --target {anchor.pid}", f"{_PORT_PREFIX}{number}"
    _run(f"ip link add {port} up master bridge0 type veth peer name {INTERFACE} netns {anchor.pid}")
    _run(f"{on_host} ip address add 10.51.1.{number}/16 dev {INTERFACE}")
    for device in ("lo", INTERFACE):
        _run(f"{on_host} ip link set {device} up")
    for prefix, device in (("", port), (on_host, INTERFACE)):
        _run(f"{prefix} tc qdisc add dev {device} root tbf rate {rate} burst 1mb latency 20ms")
    return on_host.split()


def sent_bytes() -> int:
    """The bytes that all hosts have sent, with the headers of their packets."""
    devices = psutil.net_io_counters(pernic=True)
    return sum(int(counters.bytes_recv) for name, counters in devices.items() if name.startswith(_PORT_PREFIX))


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True)
