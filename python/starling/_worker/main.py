"""The entry point of a worker process (a slot), which a node starts with `--fd N`."""

from __future__ import annotations

import argparse
import os
import socket
import sys

from starling import _os
from starling._code import imported_sources
from starling._core import task_context
from starling._dask_compat import patching
from starling._protocol.wire import Connection
from starling._worker import ending, environment, events, slot


def main() -> None:
    """Runs tasks until the node exits."""
    parser = argparse.ArgumentParser(prog="python -m starling.worker", description="Runs Python tasks of a node.")
    modes = parser.add_mutually_exclusive_group(required=True)
    modes.add_argument("--fd", type=int, help="the file descriptor of the socket to the node")
    modes.add_argument("--describe", action="store_true", help="print the versions of Python and of the protocol")
    parser.add_argument("--fork-server", action="store_true", help="import packages, and fork the processes of tasks")
    options = parser.parse_args()
    if (descriptor := options.fd) is None:
        sys.stdout.write(f"\n{slot.hello()}\n")
        return
    # Move the socket to a non-inheritable descriptor, since tasks may read standard input or start subprocesses.
    node_socket = socket.socket(fileno=os.dup(descriptor))
    if descriptor == 0:
        devnull = os.open(os.devnull, os.O_RDONLY)
        os.dup2(devnull, 0)
        os.close(devnull)
    else:
        os.close(descriptor)
    if not options.fork_server:
        _attach(node_socket)
    patching.keep_warnings_for_clients()
    if tools := os.environ.pop(task_context.TOOLS_VARIABLE, None):
        if options.fork_server:
            # Each process needs threads and files of its own for them.
            return
        from starling import _tools

        _tools.start_in_worker(tools, _warn_of_tool)
    if os.environ.get(task_context.OBSERVE_VARIABLE):
        if options.fork_server:
            # A journal observes the imports of each process.
            return
        from starling._resume.observing import hooks

        hooks.install_in_worker()
    imported_sources.recorder.tracks_variables = False
    with environment.preparing():
        if sys.platform == "linux" and options.fork_server:
            from starling._worker import fork_server

            _attach(node_socket := fork_server.serve(node_socket))
    slot.serve(Connection(node_socket), environment.script_error)
    ending.finish()


def _warn_of_tool(message: str) -> None:
    events.warn_clients(message, message, (UserWarning,))


def _attach(node_socket: socket.socket) -> None:
    """Makes this process end with its node, and before it if memory runs out."""
    ending.watch(node_socket, task_context.is_waiting_for_tasks)
    _os.raise_oom_score()
