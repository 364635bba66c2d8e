"""A printed address can be reached from where it is read."""

from __future__ import annotations

import sys

import pytest
from machines import FIRST, WITH_PYTHON, Lab, Machine

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]

FORWARD = f"""
import socket, threading

def copy(source, target):
    while data := source.recv(1 << 16):
        target.sendall(data)
    target.shutdown(socket.SHUT_WR)

server = socket.create_server(("", 8786))
print("forwarding")
while True:
    outer, inner = server.accept()[0], socket.create_connection(("{FIRST}", 8786))
    for ends in ((outer, inner), (inner, outer)):
        threading.Thread(target=copy, args=ends).start()
"""


def link_hosts(machine: Machine, address: str) -> set[str]:
    """Of the links of the command and of a client."""
    command, program = (
        machine.starling("dashboard", "--join", address),
        machine.python("print(client.dashboard_link)", address),
    )
    links = [process.line_with("http://") for process in (command, program)]
    return {link.removeprefix("http://").partition(":8787/")[0] for link in links}


def test_the_address_of_the_default_route_is_printed(lab: Lab) -> None:
    ash, birch, cedar = lab.add("ash", "birch", "cedar")
    # This address sorts first, and does not look like that of a bridge.
    ash.sh("ip link add private type bridge; ip addr add 10.0.0.5/24 dev private; ip link set private up")
    ash.sh("ip route add default via 10.7.0.1")
    assert ash.starling("--role", "scheduler").line_with(" is ready").endswith(f"--join /ip4/{FIRST}/tcp/8786")
    birch.join("--listen", "0.0.0.0:8786").ready()
    assert link_hosts(cedar, birch.address) == {FIRST}


def test_links_have_the_floating_address_that_was_dialled(lab: Lab) -> None:
    ash, gateway, laptop = lab.add("ash", "gateway", "laptop")
    ash.starling("--role", "scheduler").ready()
    gateway.start(sys.executable, "-uc", FORWARD).says("forwarding")
    assert link_hosts(laptop, gateway.address) == {gateway.address}


def test_a_node_on_loopback_gives_other_machines_no_command(lab: Lab) -> None:
    ready = lab.machine("ash").starling("--role", "scheduler", "--listen", "127.0.0.1:8786").line_with(" is ready")
    assert "only on loopback" in ready
    assert "--join" not in ready


def test_workers_with_only_ipv6_exchange_data_directly(lab: Lab) -> None:
    ash, birch, cedar = (
        lab.machine(name, f"fd07::{index}") for index, name in enumerate(["ash", "birch", "cedar"], 11)
    )
    address = ash.starling("--role", "scheduler").line_with(" is ready").split()[-1]
    for machine in (birch, cedar):
        machine.starling("--join", address, "--threads", "1", *WITH_PYTHON).says(
            f"listening on /ip6/{machine.address}/"
        )
    program = """
        client.wait_for_workers(2)
        data = client.submit(__import__("os").urandom, 8_000_000, workers="birch")
        print(client.submit(len, data, workers="cedar").result())
    """
    assert "8000000" in birch.python(program, address).succeeds()
    counters = ash.start("grep", "eth0", "/proc/net/dev").succeeds()
    assert int(counters.split()[1]) < 4_000_000, "the scheduler has relayed the data"
    assert link_hosts(cedar, address) == {"[fd07::11]"}


def test_a_host_with_both_families_listens_on_ipv6_only_to_join_through_it(lab: Lab) -> None:
    ash, birch = lab.add("ash", "birch")
    for number, machine in enumerate((ash, birch), 11):
        machine.sh(f"ip addr add fd07::{number}/64 dev eth0 nodad")
    ash.starling("--role", "scheduler", "--listen", "[::]:8786", "--listen", "0.0.0.0:8786").ready()
    assert "listening on /ip6/" not in birch.join().ready().output
    assert "listening on /ip6/fd07::12/" in birch.starling("--join", "fd07::11").ready().output
