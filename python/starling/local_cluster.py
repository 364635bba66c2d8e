"""A cluster on this machine."""

from __future__ import annotations

import os
import platform
import shutil
import sys
import tempfile
import uuid
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from starling._client import dask_config
from starling._client.companion import Companion
from starling._client.program import Program
from starling.future import seconds
from starling.plugins._preload import Preload, Scripts

if TYPE_CHECKING:
    from starling.client import Client

_INSTEAD: Final = {
    "adapt": "a local cluster keeps its size: give n_workers and threads_per_worker",
    "scale": "a local cluster keeps its size: give n_workers and threads_per_worker",
    "scheduler_address": "only its own client can use a local cluster: start `starling` for others to join",
}
"""Attributes of Dask's local cluster that this one does not have, with what does the work."""

_WITHOUT_EFFECT: Final = {
    "dashboard",
    "dashboard_address",
    "direct_to_workers",
    "heartbeat_interval",
    "name",
    "processes",
    "scheduler_port",
    "silence_logs",
    "worker_dashboard_address",
}
"""Options of Dask that are accepted, since no result depends on them."""

LOCAL_DIRECTORY: Final = "STARLING_LOCAL_DIRECTORY"
"""The environment variable with the folder in which workers make their own ones."""

_is_importing_script = False
"""True while a process for tasks imports the program's script."""


class LocalCluster:
    """A cluster on this machine, which ends with this object's :meth:`close` or with the program.

    It has `n_workers` workers, each of which runs `threads_per_worker` tasks at a time, each task in a process of its
    own. Without these numbers it has one worker that uses all cores that this program may use. `memory_limit` holds
    for each worker with its processes. `env` has further environment variables for the tasks.
    `local_directory` is the folder for temporary files, also for results that do not fit into `memory_limit`.

    `dashboard`, `dashboard_address`, `direct_to_workers`, `heartbeat_interval`, `name`, `processes`, `scheduler_port`,
    `silence_logs` and `worker_dashboard_address` are accepted for Dask's sake, and have no effect.
    """

    def __init__(
        self,
        n_workers: int | None = None,
        threads_per_worker: int | None = None,
        memory_limit: str | float | None = "auto",
        resources: Mapping[str, float] | None = None,
        timeout: float | str | None = 60,
        local_directory: str | os.PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
        preload: Scripts | None = None,
        preload_argv: Iterable[Any] | None = None,
        **others: Any,
    ) -> None:
        if unknown := sorted(others.keys() - _WITHOUT_EFFECT):
            raise TypeError(
                f"a local cluster has no option {', '.join(unknown)}: it takes n_workers, threads_per_worker, "
                "memory_limit, resources, local_directory and env; start `starling` for a cluster with other options"
            )
        if _is_importing_script:
            raise RuntimeError(
                "each process for tasks would start a cluster: make it below `if __name__ == '__main__':`"
            )
        workers = 1 if n_workers is None else n_workers
        if workers < 1:
            raise ValueError(f"n_workers is {n_workers}: a cluster needs at least one worker")
        if threads_per_worker is not None and threads_per_worker < 1:
            raise ValueError(f"threads_per_worker is {threads_per_worker}: a worker needs at least one")
        arguments = ["--workers", str(workers), "--threads", str(threads_per_worker or 0)]
        arguments += ["--python", sys.executable, "--python-version", platform.python_version()]
        if memory_limit != "auto":
            arguments += _memory_option(memory_limit)
        if resources:
            arguments += ["--resources", ",".join(f"{name}={amount}" for name, amount in resources.items())]
        env = {name: str(value) for name, value in (env or {}).items()}
        self._program = Program.of_this_process(env.get("PYTHONPATH", ""))
        self._preload = Preload.of(preload, preload_argv)
        environment = self._program.environment() | dask_config.for_tasks() | self._preload.environment()
        if local_directory is not None:
            os.makedirs(local_directory, exist_ok=True)
            environment["TMPDIR"] = os.path.abspath(local_directory)
        # The first task that asks for its worker's folder makes this one.
        self._folder = os.path.join(environment.get("TMPDIR") or tempfile.gettempdir(), f"starling-{uuid.uuid4().hex}")
        environment |= {**env, LOCAL_DIRECTORY: self._folder}
        self._companion = Companion(arguments, seconds(timeout), environment)
        self._import_script()

    def _import_script(self) -> None:
        """Has the processes run the script's top level now. It may clear a folder that tasks are about to fill."""
        if self._program.script is not None or self._preload.scripts:
            self._companion.session.ask("start_processes")

    def close(self, timeout: float | None = None) -> None:
        """Ends the cluster.

        `timeout` is accepted for Dask's sake, and has no effect.
        """
        self._companion.close()
        shutil.rmtree(self._folder, ignore_errors=True)

    dashboard_link = None
    """There is no dashboard here. The nodes of other clusters have one."""

    def get_client(self) -> Client:
        """A client of this cluster."""
        from starling.client import Client

        return Client(self)

    def __getattr__(self, name: str) -> Any:
        if name in _INSTEAD:
            raise AttributeError(f"there is no LocalCluster.{name}: {_INSTEAD[name]}")
        raise AttributeError(f"'LocalCluster' object has no attribute {name!r}")

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def _memory_option(limit: str | float | None) -> list[str]:
    if isinstance(limit, float) and 0 < limit <= 1:
        return ["--memory-fraction", str(limit)]
    if limit is None or limit == 0:
        return ["--memory-limit", "none"]
    return ["--memory-limit", str(int(limit)) if isinstance(limit, (int, float)) else limit.replace(" ", "")]
