"""The entry point of a worker process (a slot), which a node starts with `--fd N`."""

from __future__ import annotations

import argparse
import os
import socket
import sys

from starling import _os
from starling._core import task_context
from starling._protocol.wire import Connection
from starling._worker import ending, environment, slot


def main() -> None:
    """Runs tasks until the node exits."""
    parser = argparse.ArgumentParser(prog="python -m starling.worker", description="Runs Python tasks of a node.")
    modes = parser.add_mutually_exclusive_group(required=True)
    modes.add_argument("--fd", type=int, help="the file descriptor of the socket to the node")
    modes.add_argument("--describe", action="store_true", help="print the versions of Python and of the protocol")
    given = parser.parse_args().fd
    if given is None:
        sys.stdout.write(f"\n{slot.hello()}\n")
        return
    # Tasks may read standard input, and start processes that must not have the socket.
    own = socket.socket(fileno=os.dup(given))
    if given == 0:
        nothing = os.open(os.devnull, os.O_RDONLY)
        os.dup2(nothing, 0)
        os.close(nothing)
    else:
        os.close(given)
    ending.watch(own, task_context.is_waiting_for_tasks)
    _os.raise_oom_score()
    environment.prepare()
    slot.serve(Connection(own))
    ending.finish()
