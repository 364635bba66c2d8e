"""The package refuses a `starling` program that is too old for its requests."""

import os
import socket
import subprocess
import sys

import pytest
from nodes import PYTHON_PATH
from waiting import TIMEOUT_SECONDS

import starling
from starling._protocol import wire

# The handshake of 0.4.0, which has the same version of the protocol as later releases.
PROGRAM = f"""#!{sys.executable}
import json, socket, sys
from starling._protocol import wire

with socket.socket(fileno=int(sys.argv[sys.argv.index("--fd") + 1])) as client:
    client.recv(4096)
    hello = json.dumps({{"protocol": 4, "counts_tasks": True, "finishes_calls": True}}).encode()
    client.sendall(wire.HEADER.pack(len(hello), wire.HELLO, 0, 0, 0) + hello)
    client.recv(4096)
"""


@pytest.mark.slow
def test_a_program_before_0_5_0_is_refused(tmp_path, monkeypatch):
    program = tmp_path / "starling"
    program.write_text(PROGRAM)
    program.chmod(0o700)
    monkeypatch.setenv("STARLING_PROGRAM", str(program))
    monkeypatch.setenv("PYTHONPATH", starling.__path__[0] + "/..")
    with pytest.raises(starling.VersionMismatch, match=r"is older than 0\.5\.0: install"):
        starling.Client(n_workers=1)


@pytest.mark.slow
def test_a_worker_process_refuses_a_program_before_0_5_0():
    node, worker = socket.socketpair()
    command = [sys.executable, "-m", "starling.worker", "--fd", "0"]
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    with node, worker:
        hello = b'{"protocol": 4, "finishes_calls": true}'
        node.sendall(wire.HEADER.pack(len(hello), wire.HELLO, 0, 0, 0) + hello)
        ended = subprocess.run(command, stdin=worker, env=environment, capture_output=True, timeout=TIMEOUT_SECONDS)
    assert ended.returncode != 0
    assert b"is older than 0.5.0: install" in ended.stderr
