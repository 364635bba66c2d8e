"""The options of `dask scheduler` and `dask worker`, with their effect in Starling. This is plain data."""

from __future__ import annotations

from typing import Final, NamedTuple

from starling._settings import table
from starling._settings.support import Support, no_effect, warns, works


class Option(NamedTuple):
    """An option of a command."""

    metavar: str | None
    """The name of its value. `None` for a flag. All but `--version` have a second form that begins with `--no-`."""
    support: Support


NO_NANNY: Final = no_effect("Tasks always run in subprocesses, which the worker replaces itself.")
NO_WORKER_DASHBOARD: Final = no_effect("The scheduler's dashboard shows all workers.")
CONTACT_ADDRESS: Final = no_effect("A worker whose listening address is unreachable is reached through a relay.")
DASHBOARD_PREFIX: Final = warns("The dashboard has no prefix: let the proxy strip it, and set the dashboard's link.")
JUPYTER: Final = warns("The scheduler runs no Python: start Jupyter beside it.")
WORKER_CLASS: Final = warns("Workers have no Python class to replace: set them up with a preload or a `WorkerPlugin`.")

_COMMON: Final = {
    "--interface": Option("NAME", works("The network interface to listen on, such as `ib0`.")),
    "--protocol": Option(
        "NAME", works("`tcp` and `tls` both give encrypted TCP. Any other protocol does too, with a warning.")
    ),
    "--pid-file": Option("FILE", works("A file that holds the process id while the node runs.")),
    "--tls-ca-file": Option("FILE", table.CERTIFICATES),
    "--tls-cert": Option("FILE", table.CERTIFICATES),
    "--tls-key": Option("FILE", table.CERTIFICATES),
    "--version": Option(None, works("Prints Starling's version.")),
}

SCHEDULER_OPTIONS: Final[dict[str, Option]] = {
    "--host": Option("ADDRESS", works("Where to listen: a name, an IP address or `tcp://HOST:PORT`.")),
    "--port": Option("PORT", works("The port, 8786 by default; 0 for any. Several are separated by commas.")),
    "--scheduler-file": Option("FILE", works("A file to which the scheduler writes its address.")),
    "--dashboard-address": Option("ADDRESS", works("The dashboard's address; by default port 8787.")),
    "--dashboard": Option(None, works("Whether to serve the dashboard.")),
    "--idle-timeout": Option("TIME", table.IDLE_TIMEOUT),
    **_COMMON,
    "--preload": Option("SCRIPT", table.SCHEDULER_PRELOAD),
    "--dashboard-prefix": Option("PREFIX", DASHBOARD_PREFIX),
    "--jupyter": Option(None, JUPYTER),
    "--show": Option(None, warns("No browser is opened: `starling dashboard` prints the link.")),
    "--use-xheaders": Option("BOOLEAN", no_effect("Dask ignores this deprecated option too.")),
}

WORKER_OPTIONS: Final[dict[str, Option]] = {
    "--scheduler-file": Option("FILE", works("The file with the scheduler's address. The worker waits for it.")),
    "--nworkers": Option("N", works("The number of workers: a number, `auto`, or -1 for one per core.")),
    "--nthreads": Option("N", works("The tasks that each worker runs at a time, each in its own process.")),
    "--name": Option("NAME", works("The worker's name. Several workers are named `NAME-0`, `NAME-1` and so on.")),
    "--memory-limit": Option("SIZE", works("For each worker: `4GB`, `4e9`, a fraction, `auto`, or 0 for no limit.")),
    "--resources": Option("LIST", works("The resources of each worker, such as `GPU=2 MEM=10e9`.")),
    "--local-directory": Option("DIRECTORY", works("The directory for spilled results, and for files of tasks.")),
    "--host": Option("ADDRESS", works("The name or IP address to listen on.")),
    "--worker-port": Option("PORT", works("The port, or a range such as `9000:9100` from which to take a free one.")),
    "--listen-address": Option("ADDRESS", works("The host and port to listen on, as `tcp://HOST:PORT`.")),
    "--death-timeout": Option("TIME", works("How long to wait for the scheduler; by default forever.")),
    "--lifetime": Option("TIME", table.LIFETIME),
    "--lifetime-stagger": Option("TIME", table.LIFETIME_STAGGER),
    "--lifetime-restart": Option(None, table.LIFETIME_RESTART),
    "--preload": Option(
        "SCRIPT", works("A script that each process runs at its start. Unknown options go to the script.")
    ),
    **_COMMON,
    "--contact-address": Option("ADDRESS", CONTACT_ADDRESS),
    "--nanny": Option(None, NO_NANNY),
    "--nanny-port": Option("PORT", NO_NANNY),
    "--dashboard": Option(None, NO_WORKER_DASHBOARD),
    "--dashboard-address": Option("ADDRESS", NO_WORKER_DASHBOARD),
    "--dashboard-prefix": Option("PREFIX", NO_WORKER_DASHBOARD),
    "--preload-nanny": Option("SCRIPT", table.NANNY_PRELOAD),
    "--scheduler-sni": Option("NAME", table.CERTIFICATES),
    "--worker-class": Option("CLASS", WORKER_CLASS),
}
