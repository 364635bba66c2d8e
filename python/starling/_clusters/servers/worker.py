"""The node behind `Worker`, whose tasks run in threads of this program, and behind `Nanny`, whose tasks run in
processes."""

from __future__ import annotations

import contextlib
import json
import os
import platform
import random
import shutil
import sys
import tempfile
import time
import uuid
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from starling import _os, errors
from starling._clusters.deploy import connecting, program
from starling._clusters.deploy.companion import Companion
from starling._clusters.deploy.devices import Devices, device_arguments
from starling._clusters.deploy.program import LOCAL_DIRECTORY, ClientProgram
from starling._clusters.deploy.shared_imports import SharedImports
from starling._clusters.servers import options as server_options
from starling._clusters.servers import worker_plugins
from starling._clusters.servers.node import SCHEDULER_CLOSING, Node, logger
from starling._core import addresses
from starling._core.durations import deadline, seconds
from starling._dask_hooks import dask_config
from starling._distributed.utils import Status
from starling._settings import config, nodes
from starling._worker.threads import ThreadHost
from starling._worker.worker_info import Worker
from starling.cluster import _listen_options
from starling.local_cluster import _memory_option
from starling.plugins._preload import Preload

if TYPE_CHECKING:
    from starling._clusters.servers.nanny import Nanny

_JOIN_SECONDS: Final = 60.0
"""The default of `death_timeout`, and the timeout of one attempt."""
_RETRY_SECONDS: Final = 0.2
_MPI_TIMEOUTS_MAX: Final = 3


class WorkerNode(Node):
    """A worker in a companion, which is also a client of the cluster."""

    owner: Worker | Nanny

    def __init__(
        self,
        owner: Worker | Nanny,
        *,
        scheduler_ip: str | None = None,
        scheduler_port: int | None = None,
        scheduler_file: str | os.PathLike[str] | None = None,
        secret_file: str | os.PathLike[str] | None = None,
        name: object = None,
        nthreads: int | None = None,
        memory_limit: str | float | None = "auto",
        resources: Mapping[str, float] | None = None,
        devices: Devices = None,
        local_directory: str | os.PathLike[str] | None = None,
        host: str | None = None,
        port: int | str | Collection[int] | None = None,
        interface: str | None = None,
        death_timeout: float | str | None = None,
        preload: Any = None,
        preload_argv: Any = None,
        plugins: Iterable[Any] = (),
        env: Mapping[str, Any] | None = None,
        **others: Any,
    ) -> None:
        self._has_threads = isinstance(owner, Worker)
        kind = "Worker" if self._has_threads else "Nanny"
        if self._has_threads and (env is not None or others.get("config")):
            raise TypeError("a Worker has no option env or config, since its tasks run in this process: use a Nanny")
        overrides = server_options.worker_settings(kind, others)
        overrides |= {"temporary-directory": os.fspath(local_directory)} if local_directory else {}
        settings = config.user_settings(overrides)
        config.warn_of_unsupported(settings)
        if program.is_importing_script:
            raise RuntimeError(
                f"each process for tasks would start a {kind}: put it below `if __name__ == '__main__':`"
            )
        if nthreads is not None and nthreads < 0:
            raise ValueError(f"nthreads is {nthreads}: pass at least 1")
        super().__init__(owner)
        self._scheduler_file = scheduler_file
        self.scheduler_address = None if scheduler_file else _scheduler_address(scheduler_ip, scheduler_port)
        # dask-mpi sets the address once the scheduler runs. A short script may end before all workers have joined.
        self._follows_mpi_scheduler = "dask_mpi" in sys.modules and not (
            scheduler_ip or scheduler_file or death_timeout
        )
        self.name: Any = f"worker-{uuid.uuid4().hex[:8]}" if name is None else name
        self.nthreads = nthreads or _os.cpu_count()
        if memory_limit == "auto":
            memory_limit = min(1.0, self.nthreads / _os.cpu_count())
        self._arguments = [f"--worker={self.name}", f"--threads={self.nthreads}", *_memory_option(memory_limit)]
        self._arguments += ["--python", sys.executable, "--python-version", platform.python_version()]
        if resources:
            self._arguments += ["--resources", ",".join(f"{key}={amount}" for key, amount in resources.items())]
        self._arguments += ["--secret-file", os.fspath(secret_file)] if secret_file else []
        device_options = device_arguments(devices, not self._has_threads)
        self._arguments += device_options
        self._host, self._port, self._interface = host, port, interface
        self._death_timeout = seconds(death_timeout) or _JOIN_SECONDS
        self._lifetime = nodes.lifetime_of(settings)
        self._parent_folder = nodes.absolute_path(settings.get("temporary-directory") or "")
        self.folder = os.path.join(self._parent_folder or tempfile.gettempdir(), f"starling-{uuid.uuid4().hex}")
        self._preload = Preload.of(preload, preload_argv)
        self._plugins = worker_plugins.check(plugins)
        self.env = {key: str(value) for key, value in (env or {}).items()}
        self._program = None if self._has_threads else ClientProgram.of_this_process(self.env.get("PYTHONPATH", ""))
        self._environment = dask_config.worker_environment(overrides)
        self._environment |= {} if self._program is None else self._program.environment()
        if self._program is not None and not self._preload.scripts and not device_options:
            inherited = os.environ | self._environment | self.env
            imports = SharedImports.of_this_program(self.nthreads)
            self._environment |= imports.node_variables(inherited, self.nthreads)
        self._threads: ThreadHost | None = None

    # Starting.

    def _start(self) -> None:
        if self._parent_folder:
            os.makedirs(self._parent_folder, exist_ok=True)
        os.mkdir(self.folder, 0o700)
        preload = worker_plugins.add_to(self._preload, self._plugins, None if self._has_threads else self.folder)
        time_left = deadline(self._death_timeout)
        timeouts = 0
        while (problem := self._join(preload)) is not None:
            if self._follows_mpi_scheduler:
                # The scheduler may only be slow. If it has ended, the next attempt fails at once.
                timeouts += 1
                if isinstance(problem, TimeoutError) and timeouts < _MPI_TIMEOUTS_MAX and not self.closing.is_set():
                    continue
                logger.warning(
                    "the worker %s stops, since its scheduler is gone or unreachable: %s", self.name, problem
                )
                self.closing.set()
                return
            if time_left() == 0 or self.closing.wait(_RETRY_SECONDS):
                raise TimeoutError(f"{self.name} has not joined a scheduler in {self._death_timeout:g} s: {problem}")

    def _join(self, preload: Preload) -> Exception | None:
        """Starts the companion. Returns the error if a later attempt may succeed."""
        try:
            targets = self._join_targets()
        except (FileNotFoundError, json.JSONDecodeError) as error:
            return error
        ticket = targets[0] if addresses.is_ticket(targets[0]) else None
        host = self._host if self._host is not None or self._interface else _host_towards(targets[0])
        arguments = _listen_options(host, self._interface, server_options.choose_port(self._port), None)
        arguments += [*self._arguments, *([] if ticket else [f"--join={target}" for target in targets])]
        environment = self._environment | preload.environment() | self.env | {LOCAL_DIRECTORY: self.folder}
        environment |= {"TMPDIR": self._parent_folder} if self._parent_folder else {}
        try:
            self._start_companion(arguments, environment, ticket, preload)
        except errors.ClusterLost as error:
            if not _is_transient(error, has_port_range=not isinstance(self._port, (int, type(None)))):
                raise
            return error
        except TimeoutError as error:
            return error
        try:
            self._describe()
            if preload.scripts or (self._program is not None and self._program.script is not None):
                self.rpc("start_processes")
        except errors.StarlingError as error:
            if not self._follows_mpi_scheduler:
                raise
            return error
        return None

    def _join_targets(self) -> list[str]:
        if self._scheduler_file is not None:
            content = json.loads(Path(self._scheduler_file).read_text())
            return list(content.get("addresses") or [addresses.to_join(content["address"])])
        address = str(self.scheduler_address)
        return [address if addresses.is_ticket(address) else addresses.to_join(address)]

    def _start_companion(
        self, arguments: list[str], environment: dict[str, str], ticket: str | None, preload: Preload
    ) -> None:
        if not isinstance(self.owner, Worker):
            self.companion = Companion(arguments, _JOIN_SECONDS, environment, ticket)
            return
        threads = ThreadHost(self.folder, preload, self.owner)
        self.companion = threads.start_companion(arguments, _JOIN_SECONDS, environment, ticket)
        self._threads = threads
        threads.start(self.companion.session)

    def _describe(self) -> None:
        self.id: str = self.companion.hello["hosted"]["worker"]
        time_left = deadline(_JOIN_SECONDS)
        while not (found := [worker for worker in self.rpc("workers") if worker["id"] == self.id]):
            if time_left() == 0:
                raise TimeoutError(f"the scheduler does not list the worker {self.name}")
            time.sleep(0.005)
        self.owner._describe({**found[0], "node": self.id})

    # Running.

    def _supervise(self) -> None:
        while not self.closing.is_set():
            companion = self.companion
            wants_restart = self._wait_for_end(companion)
            with self._lock:
                if self.closing.is_set():
                    return
                if self.companion is companion:
                    if not wants_restart:
                        return
                    self.restart()

    def _wait_for_end(self, companion: Companion) -> bool:
        """Waits until this incarnation of the worker should end. Returns true if another should follow."""
        lifetime = self._lifetime
        lifetime_ms = lifetime["duration_ms"] + random.uniform(-1, 1) * lifetime["stagger_ms"] if lifetime else 0
        try:
            if self.wait_for_event(SCHEDULER_CLOSING, deadline(lifetime_ms / 1000 if lifetime else None)):
                return False
        except errors.StarlingError:
            is_killed = companion.session.is_over and companion._process.wait() != 0 and not self.closing.is_set()
            if is_killed:
                logger.warning("the process of the worker %s has exited with %d", self.name, companion._process.wait())
            return is_killed and not self._has_threads
        self.retire()
        return bool(lifetime and lifetime["restart"])

    def retire(self) -> None:
        """Waits until the worker has finished its tasks and handed its results to others, if they can take them."""
        # The companion may exit before it responds.
        with contextlib.suppress(errors.StarlingError):
            self.rpc("retire_workers", workers=[self.id])

    def restart(self) -> None:
        """Replaces the companion."""
        with self._lock:
            if self.owner.status != Status.running:
                raise RuntimeError(f"the worker {self.name} is not running: create a new one")
            self._stop()
            self._start()

    def _stop(self) -> None:
        threads, self._threads = self._threads, None
        if threads is not None:
            threads.close_workers()
        if hasattr(self, "companion"):
            self.companion.close()
        if threads is not None:
            threads.close()
        if isinstance(self.owner, Worker):
            Worker._instances.discard(self.owner)
        shutil.rmtree(self.folder, ignore_errors=True)


def _scheduler_address(address: str | None, port: int | None) -> str:
    if (address := address or connecting.configured_address()) is None:
        raise ValueError("the worker has no scheduler: pass its address, or a scheduler_file")
    if not isinstance(address, str):
        raise TypeError(f"the scheduler's address is {address!r}: pass a string, such as `scheduler.address`")
    return address if port is None else addresses.unparse_host_port(addresses.get_address_host(address), port)


def _host_towards(target: str) -> str:
    """The local address through which this machine reaches the scheduler, which is Dask's default."""
    if addresses.is_ticket(target):
        return "0.0.0.0"
    host = target.split("/")[2] if target.startswith("/") else addresses.get_address_host(target)
    return addresses.get_ip(addresses.ensure_ip(host))


def _is_transient(error: errors.ClusterLost, has_port_range: bool) -> bool:
    """True if the scheduler may not have started yet, or another worker has taken the port first."""
    return has_port_range if error.code == "port_in_use" else not connecting.is_refusal(error)
