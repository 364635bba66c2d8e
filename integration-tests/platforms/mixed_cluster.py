"""Runs a job that moves values between x86-64 workers and an ARM worker under QEMU. The argument is the ARM binary.

Only the node is emulated: its tasks run in this machine's Python.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import sys
import tempfile
from pathlib import Path

from nodes import Nodes

from starling import Client

TIMEOUT = 120
ROUTE = ("x86", "arm", "x86", "x86-portable", "arm", "x86-portable")
"""The first worker shares memory with the ARM node. The portable one uses an encrypted connection, as if remote."""


def scramble(data: bytes) -> bytes:
    return hashlib.shake_128(data).digest(len(data))


def start_nodes(nodes: Nodes, arm_program: str) -> None:
    nodes.start_scheduler()
    commands = {
        "x86": [nodes.program],
        "x86-portable": ["env", "STARLING_PORTABLE=1", nodes.program],
        "arm": ["qemu-aarch64-static", arm_program],
    }
    for name, command in commands.items():
        wrapper = nodes.folder / f"{name}.sh"
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        wrapper.chmod(0o700)
        nodes.program = str(wrapper)
        nodes.start_worker(name)


def run_job(client: Client) -> None:
    client.wait_for_workers(len(set(ROUTE)), timeout=TIMEOUT)
    parent = client.submit(os.getppid, workers=["arm"]).result(TIMEOUT)
    assert "qemu-aarch64" in os.readlink(f"/proc/{parent}/exe")
    for nbytes in (100, 100_000, 5_000_000):
        future, expected = client.submit(bytes, nbytes), bytes(nbytes)
        for worker in ROUTE:
            future, expected = client.submit(scramble, future, workers=[worker]), scramble(expected)
        assert future.result(TIMEOUT) == expected, f"a value of {nbytes} bytes has changed on its way"
    parts = client.map(abs, range(-500, 0), workers=["arm"])
    assert client.submit(sum, parts, workers=["x86"]).result(TIMEOUT) == 125_250


def main(arm_program: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        nodes = Nodes(os.environ["STARLING_PROGRAM"], Path(folder))
        try:
            start_nodes(nodes, arm_program)
            with nodes.client() as client:
                run_job(client)
        except BaseException:
            for log in Path(folder).glob("*.log"):
                print(f"== {log.name}\n{log.read_text()}", file=sys.stderr)
            raise
        finally:
            for name in list(nodes.processes):
                nodes.kill(name)
    print("the ARM node has passed the job")


if __name__ == "__main__":
    main(sys.argv[1])
