"""Starts a node with Dask's options and settings: `python -m starling.launch [scheduler | worker] OPTION...`.

`starling scheduler` and `starling worker` run this, and so do batch jobs and SSH connections, since they know the
remote Python interpreter but not the path of the `starling` binary. It `exec`s that binary, and takes its options too.

With `scheduler` or `worker`, the node starts and ends as Dask's does. Without, it is a plain worker, or a plain
scheduler after `--role scheduler`. Either prints `listening on /ip4/HOST/tcp/PORT` to standard error, and then a line
with `is ready`.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Sequence
from typing import Final

from starling import _os, errors
from starling._clusters.deploy import command_line, job_files
from starling._clusters.deploy.command_line import CommandLine, NodeOptions
from starling._clusters.deploy.companion import find_binary
from starling._clusters.deploy.program import LOCAL_DIRECTORY
from starling._clusters.deploy.shared_imports import SharedImports
from starling._core.addresses import DEFAULT_PORT, is_ticket
from starling._settings import config, nodes
from starling.plugins._preload import Preload

_WORKER_DEFAULTS: Final = {"--death-timeout": "36500d", "--scheduler-timeout": "60s"}
"""Dask's worker waits for its scheduler to start, and does not outlive it."""


def run() -> None:
    """Like :func:`main`, with the arguments of this process. An error ends it with a message."""
    nodes.print_warnings_plainly()
    try:
        main(job_files.load(sys.argv[1:]))
    except (OSError, ValueError, errors.StarlingError) as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(2 if isinstance(error, ValueError) else 1)


def main(arguments: Sequence[str]) -> None:
    """Replaces this process with a node."""
    program = find_binary()
    is_dask_command = bool(arguments) and arguments[0] in ("scheduler", "worker")
    role, arguments = (arguments[0], arguments[1:]) if is_dask_command else (_role_in(arguments), arguments)
    line = CommandLine.parse(role, arguments, program)
    if line.dask["--version"]:
        os.execvp(program, [program, "--version"])
    prepare = _prepare_scheduler if role == "scheduler" else _prepare_worker
    options, unknown = prepare(line, is_dask_command)
    options = {"--role": role, "--config": os.devnull, "--dask-command": is_dask_command, **options, **line.node}
    if "--no-listen" in line.node:
        options["--listen"] = None
    # The node reports unknown arguments, and suggests the options that they resemble.
    os.execvp(program, [program, *command_line.format_options(options), *unknown])


def _role_in(arguments: Sequence[str]) -> str:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--role")
    return "scheduler" if parser.parse_known_args(arguments)[0].role == "scheduler" else "worker"


def _prepare_scheduler(line: CommandLine, is_dask_command: bool) -> tuple[NodeOptions, list[str]]:
    """Sets the node's environment. Returns its options, and the arguments that are not known."""
    timeout = line.dask["--idle-timeout"]
    settings = config.user_settings({"distributed.scheduler.idle-timeout": timeout} if timeout else None)
    config.warn_of_unsupported(settings)
    os.environ.update(nodes.scheduler_environment(settings))
    # As in Dask, the next job starts with an empty scheduler.
    options: NodeOptions = {"--no-data-dir": is_dask_command and "--data-dir" not in line.node}
    options |= command_line.scheduler_options(line.dask, DEFAULT_PORT if is_dask_command else 0)
    # The node has the same default, unless its configuration file has an address.
    if not line.dask["--host"] and not line.dask["--port"]:
        options |= {"--listen": None, "--ports": None}
    return options, [] if line.dask["--preload"] else line.rest


def _prepare_worker(line: CommandLine, is_dask_command: bool) -> tuple[NodeOptions, list[str]]:
    """Like :func:`_prepare_scheduler`."""
    os.environ.update(json.loads(os.environ.pop(command_line.WORKER_ENVIRONMENT, "{}")))
    folder = nodes.absolute_path(line.dask["--local-directory"])
    if folder:
        os.makedirs(folder, exist_ok=True)
        os.environ[LOCAL_DIRECTORY] = folder
    settings = config.user_settings({"temporary-directory": folder} if folder else None)
    config.warn_of_unsupported(settings)
    os.environ.update(nodes.worker_environment(settings))
    options = command_line.worker_options(line.dask, settings)
    rest = list(line.rest)
    has_address = bool(rest) and not rest[0].startswith("-")
    address = rest.pop(0) if has_address else settings.get("scheduler-address")
    if address and not options["--scheduler-file"] and "--join" not in line.node:
        if is_ticket(address) and not has_address:
            # Other users can read a command line.
            os.environ["STARLING_SECRET"] = address
        else:
            options["--join"] = command_line.join_address(address)
    # The node hides its own variable from tasks.
    if is_ticket(os.environ.get("DASK_SCHEDULER_ADDRESS")):
        del os.environ["DASK_SCHEDULER_ADDRESS"]
    if is_dask_command:
        options |= {name: options.get(name) or default for name, default in _WORKER_DEFAULTS.items()}
        if options.get("--join") and not options["--interface"] and not options["--listen"]:
            options["--listen"] = command_line.loopback_address_for(options["--join"])
    preload = Preload.of(line.dask["--preload"], rest or None)
    os.environ.update(preload.environment())
    imports = SharedImports.take_proposal()
    if not preload.scripts and "--devices" not in line.node:
        os.environ.update(imports.node_variables(os.environ, _slots_of(options | line.node)))
    options["--python"] = line.dask["--python"] or sys.executable
    # The option makes the node start its processes at once. Source code from the settings may hold credentials.
    if line.dask["--preload"] or not preload.has_source_code:
        options["--preload"] = preload.scripts
    return options, [] if line.dask["--preload"] else rest


def _slots_of(options: NodeOptions) -> int:
    """The node's number of slots, or an upper bound. The node itself reports a value that is not a number."""
    threads = str(options["--threads"])
    return (int(threads) if threads.isdecimal() else 0) or _os.cpu_count()


if __name__ == "__main__":
    run()
