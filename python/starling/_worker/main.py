"""The program of a slot, which a node starts: `python -m starling.worker --fd N`."""

from __future__ import annotations

import argparse
import os
import select
import socket
import sys
import threading

from starling._client import dask_config
from starling._distributed import as_distributed
from starling._protocol import oom
from starling._protocol.wire import Connection
from starling._worker.slot import serve


def _end_with_node(descriptor: int) -> None:
    """Ends this process, whatever its task does, when the node has closed the connection. That may be before its
    lifeline has come."""
    closed = select.poll()
    closed.register(descriptor, 0)
    closed.poll()
    os._exit(0)


def main() -> None:
    """Runs tasks until the node ends."""
    parser = argparse.ArgumentParser(prog="python -m starling.worker", description="Runs Python tasks of a node.")
    parser.add_argument("--fd", type=int, required=True, help="the number of the open socket to the node")
    given = parser.parse_args().fd
    # Tasks may read standard input, and start processes that must not have the socket.
    own = socket.socket(fileno=os.dup(given))
    if given == 0:
        nothing = os.open(os.devnull, os.O_RDONLY)
        os.dup2(nothing, 0)
        os.close(nothing)
    else:
        os.close(given)
    threading.Thread(target=_end_with_node, args=(own.fileno(),), daemon=True).start()
    if "" not in sys.path:
        sys.path.insert(0, "")
    # Tasks may come from libraries that look for their client there.
    as_distributed()
    dask_config.want(None, has_clients=True)
    oom.be_killed_first()
    serve(Connection(own))
