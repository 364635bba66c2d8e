"""Starts a node with the options of `dask worker`: `python -m starling.launch OPTION...`.

Batch jobs and SSH connections run this, since they know the remote Python interpreter but not the path of the
`starling` binary. It `exec`s that binary, and passes unknown options through unchanged.
"""

from __future__ import annotations

import argparse
import os
import re
import socket
import sys
from collections.abc import Sequence

from starling import _os, errors
from starling._deploy.companion import find_binary
from starling._deploy.program import LOCAL_DIRECTORY
from starling.cluster import parse_bytes

_REPEATABLE = ("--nthreads", "--memory-limit", "--death-timeout", "--scheduler-timeout", "--lifetime", "--interface")


def main(arguments: Sequence[str]) -> None:
    """Replaces this process with a node."""
    options, others = _parser().parse_known_args(arguments)
    command = [find_binary(), *_node_arguments(options), *others]
    if options.local_directory:
        folder = os.path.abspath(os.path.expanduser(options.local_directory))
        os.makedirs(folder, exist_ok=True)
        os.environ[LOCAL_DIRECTORY] = folder
        command += ["--spill-directory", folder]
    os.execvp(command[0], command)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m starling.launch", allow_abbrev=False)
    parser.add_argument("--role", default="worker")
    parser.add_argument("--config", default=os.devnull, help="by default, no configuration file is read")
    parser.add_argument("--host", help="the name or IP address to listen on")
    parser.add_argument("--worker-port", "--port", dest="port", type=int, help="the port to listen on")
    parser.add_argument("--local-directory", help="the folder for spilled results and for files of tasks")
    parser.add_argument("--resources", help="NAME=AMOUNT, separated by commas or spaces")
    parser.add_argument("--job-lifetime", type=float, help="as --lifetime, in seconds from the start of --job-pid")
    parser.add_argument("--job-pid", type=int, help="the process of the job's script")
    # In Dask the last of a repeated option wins, which lets `worker_extra_args` override. A node rejects repeats.
    for name in _REPEATABLE:
        parser.add_argument(name, dest=name)
    parser.add_argument("--nanny", "--no-nanny", "--dashboard", action="store_true", help="without effect")
    parser.add_argument("--protocol", "--nanny-port", help="without effect")
    return parser


def _node_arguments(options: argparse.Namespace) -> list[str]:
    values = {name: getattr(options, name) for name in _REPEATABLE}
    values |= {"--role": options.role, "--config": options.config}
    if options.role == "worker":
        values["--python"] = sys.executable
    if (limit := values.pop("--memory-limit")) not in (None, "auto"):
        values["--memory-limit"] = _memory_bytes(limit)
    if options.host or options.port:
        values["--listen"] = _listen_address(options.host or "0.0.0.0", options.port or 0)
    if options.resources:
        values["--resources"] = ",".join(options.resources.replace(",", " ").split())
    if options.job_lifetime and not values["--lifetime"]:
        values["--lifetime"] = f"{max(1, options.job_lifetime - _os.process_age(options.job_pid)):.1f}"
    return [f"{name}={value}" for name, value in values.items() if value is not None]


def _memory_bytes(limit: str) -> int:
    """Parses a Dask memory limit: a size, a fraction of the machine's memory, or `None`. Returns 0 for no limit."""
    if re.fullmatch(r"0?\.\d+|1\.0", limit):
        return int(float(limit) * os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
    return 0 if limit.lower() == "none" else parse_bytes(limit)


def _listen_address(host: str, port: int) -> str:
    if ":" in host:
        return f"/ip6/{host.strip('[]')}/tcp/{port}"
    return f"/ip4/{socket.gethostbyname(host)}/tcp/{port}"


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (OSError, ValueError, errors.StarlingError) as error:
        sys.exit(f"error: {error}")
